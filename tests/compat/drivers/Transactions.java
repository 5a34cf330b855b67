// Transactional producers of Kafka's Java client, by the names that the test gave them.

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.lang.reflect.Field;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Properties;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Future;
import java.util.concurrent.TimeoutException;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.clients.producer.RecordMetadata;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;
import org.apache.kafka.common.utils.internals.ProducerIdAndEpoch;

class Transactions {
    static final Map<String, KafkaProducer<String, String>> PRODUCERS = new ConcurrentHashMap<>();
    static final Duration LIMIT = Duration.ofSeconds(60);

    static ObjectNode perform(JsonNode ask) throws Exception {
        ObjectNode out = Driver.JSON.createObjectNode();
        String name = ask.get("producer").asText();
        KafkaProducer<String, String> producer = PRODUCERS.get(name);
        switch (ask.get("op").asText()) {
            case "txn_open" -> open(name, ask).initTransactions();
            case "txn_resume" -> resume(open(name, ask), ask);
            case "txn_identity" -> {
                var own = (ProducerIdAndEpoch) field(manager(producer), "producerIdAndEpoch").get(manager(producer));
                out.put("producer_id", own.producerId).put("epoch", own.epoch);
            }
            case "txn_begin" -> producer.beginTransaction();
            case "txn_send" -> {
                List<ProducerRecord<String, String>> records = new ArrayList<>();
                ask.get("values").forEach(each -> records.add(
                    new ProducerRecord<>(Driver.topic(ask), each.get("partition").asInt(), null, each.get("value").asText())));
                send(producer, records);
            }
            case "txn_copy" -> copy(producer, ask);
            case "txn_end" -> {
                if (ask.get("commit").asBoolean()) {
                    producer.commitTransaction();
                } else {
                    producer.abortTransaction();
                }
            }
            case "txn_close" -> PRODUCERS.remove(name).close(Duration.ZERO);
            default -> throw new IllegalArgumentException(ask.get("op").asText());
        }
        return out;
    }

    static KafkaProducer<String, String> open(String name, JsonNode ask) {
        Properties settings = Driver.common(ask);
        settings.put("transactional.id", ask.get("transactional_id").asText());
        settings.put("transaction.timeout.ms", ask.get("timeout_ms").asInt());
        PRODUCERS.put(name, new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer()));
        return PRODUCERS.get(name);
    }

    static void send(KafkaProducer<String, String> producer, List<ProducerRecord<String, String>> records) throws Exception {
        for (Future<RecordMetadata> sent : records.stream().map(producer::send).toList()) {
            sent.get();
        }
    }

    static void copy(KafkaProducer<String, String> producer, JsonNode ask) throws Exception {
        Properties settings = Driver.common(ask);
        settings.put("group.id", ask.get("group").asText());
        settings.put("group.protocol", ask.get("protocol").asText());
        settings.put("enable.auto.commit", false);
        settings.put("auto.offset.reset", "earliest");
        settings.put("isolation.level", "read_committed");
        settings.put("fetch.max.wait.ms", 100);
        settings.put("max.poll.records", 1);
        try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of(Driver.topic(ask)));
            List<ProducerRecord<String, String>> copies = new ArrayList<>();
            long next = 0, deadline = System.nanoTime() + LIMIT.toNanos();
            while (copies.size() < ask.get("count").asInt()) {
                if (System.nanoTime() > deadline) {
                    throw new TimeoutException(copies.size() + " records came within " + LIMIT);
                }
                for (ConsumerRecord<String, String> read : consumer.poll(Duration.ofMillis(100))) {
                    copies.add(new ProducerRecord<>(ask.get("target").asText(), 0, null, read.value().toUpperCase(Locale.ROOT)));
                    next = read.offset() + 1;
                }
            }
            send(producer, copies);
            var offsets = Map.of(new TopicPartition(Driver.topic(ask), 0), new OffsetAndMetadata(next));
            producer.sendOffsetsToTransaction(offsets, consumer.groupMetadata());
        }
    }

    /** Puts a new producer into another's open transaction. The client has no call for it, so Flink's sink sets these fields too. */
    static void resume(KafkaProducer<String, String> producer, JsonNode ask) throws ReflectiveOperationException {
        Object manager = manager(producer);
        synchronized (manager) {
            var resumed = new ProducerIdAndEpoch(ask.get("producer_id").asLong(), (short) ask.get("epoch").asInt());
            field(manager, "producerIdAndEpoch").set(manager, resumed);
            Field state = field(manager, "currentState");
            state.set(manager, Arrays.stream(state.getType().getEnumConstants())
                .filter(each -> each.toString().equals("IN_TRANSACTION")).findFirst().orElseThrow());
            field(manager, "transactionStarted").set(manager, true);
            // A producer that learns of transaction.version 2 during its commit raises the epoch afterwards, and fences the
            // next one that resumes. Whether it learns in time is a race, so its version is fixed here.
            field(manager, "isTransactionV2Enabled").set(manager, ask.get("version").asInt() == 2);
            field(manager, "latestFinalizedFeaturesEpoch").set(manager, Long.MAX_VALUE);
        }
    }

    static Object manager(KafkaProducer<String, String> producer) throws ReflectiveOperationException {
        return field(producer, "transactionManager").get(producer);
    }

    static Field field(Object owner, String name) throws NoSuchFieldException {
        Field found = owner.getClass().getDeclaredField(name);
        found.setAccessible(true);
        return found;
    }
}
