// A KafkaJS group consumer that prints each record's value and each crash as a line.
//     node kafkajs_consumer.js SERVERS TOPIC
"use strict";

const { Kafka, logLevel } = require("kafkajs");

const [servers, topic] = process.argv.slice(2);
// The retries keep their defaults. The connection timeout allows for a loaded machine.
const kafka = new Kafka({ brokers: servers.split(","), logLevel: logLevel.NOTHING, connectionTimeout: 30_000 });

async function consume() {
  const consumer = kafka.consumer({ groupId: topic, maxWaitTimeInMs: 200 });
  consumer.on(consumer.events.CRASH, ({ payload }) => {
    console.log(`crash ${payload.error.message}`);
    if (!payload.restart) consume();
  });
  await consumer.connect();
  await consumer.subscribe({ topics: [topic], fromBeginning: true });
  await consumer.run({ eachMessage: async ({ partition, message }) => console.log(`read ${partition} ${message.value}`) });
}

consume();
