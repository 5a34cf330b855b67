// Transactional producers of KafkaJS, by the names that the test gave them.
'use strict'

const { Partitioners } = require('kafkajs')

const RETRIES = 20
const LIMIT_MS = 60_000

module.exports = client => {
  const producers = new Map()

  async function open (ask) {
    const producer = client(ask, RETRIES).producer({
      createPartitioner: Partitioners.DefaultPartitioner,
      transactionalId: ask.transactional_id,
      transactionTimeout: ask.timeout_ms,
      maxInFlightRequests: 1,
      idempotent: true
    })
    const own = { producer, transaction: null }
    producers.set(ask.producer, own)
    await producer.connect()
    await begin(own) // its first transaction initialises the id
  }

  async function begin (own) {
    own.transaction ??= await own.producer.transaction()
  }

  async function copy (own, ask) {
    const consumer = client(ask, RETRIES).consumer({ groupId: ask.group, readUncommitted: false, maxWaitTimeInMs: 100 })
    try {
      await consumer.connect()
      await consumer.subscribe({ topic: ask.topic, fromBeginning: true })
      const read = await take(consumer, ask.count)
      const messages = read.map(each => ({ partition: 0, value: each.value.toString().toUpperCase() }))
      await own.transaction.send({ topic: ask.target, messages })
      const partitions = [{ partition: 0, offset: String(Number(read.at(-1).offset) + 1) }]
      await own.transaction.sendOffsets({ consumerGroupId: ask.group, topics: [{ topic: ask.topic, partitions }] })
    } finally {
      await consumer.disconnect()
    }
  }

  function take (consumer, count) {
    const read = []
    return new Promise((resolve, reject) => {
      setTimeout(() => reject(new Error(`${read.length} of ${count} records came within ${LIMIT_MS} ms`)), LIMIT_MS)
      const eachMessage = async ({ message }) => {
        if (read.push(message) === count) resolve([...read])
      }
      consumer.run({ autoCommit: false, eachMessage }).catch(reject)
    })
  }

  async function end (own, ask) {
    const { transaction } = own
    own.transaction = null
    await (ask.commit ? transaction.commit() : transaction.abort())
  }

  function close (own, ask) {
    producers.delete(ask.producer)
    return own.producer.disconnect()
  }

  const op = act => async ask => {
    await act(producers.get(ask.producer), ask)
    return {}
  }

  return {
    txn_open: op((_, ask) => open(ask)),
    txn_begin: op(begin),
    txn_send: op((own, ask) => own.transaction.send({ topic: ask.topic, messages: ask.values })),
    txn_copy: op(copy),
    txn_end: op(end),
    txn_close: op(close)
  }
}
