// Share consumers of Kafka's Java client, by the names that the test gave them.

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ArrayNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.time.Duration;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Properties;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.serialization.StringDeserializer;

class Shares {
    static final Map<String, KafkaShareConsumer<String, String>> CONSUMERS = new ConcurrentHashMap<>();

    static ObjectNode perform(JsonNode ask) {
        ObjectNode out = Driver.JSON.createObjectNode();
        String name = ask.get("sharer").asText();
        switch (ask.get("op").asText()) {
            case "share_join" -> CONSUMERS.put(name, open(ask));
            case "share_poll" -> poll(CONSUMERS.get(name), ask, out.putArray("records"));
            case "share_leave" -> CONSUMERS.remove(name).close();
            default -> throw new IllegalArgumentException(ask.get("op").asText());
        }
        return out;
    }

    static KafkaShareConsumer<String, String> open(JsonNode ask) {
        Properties settings = Driver.common(ask);
        settings.put("group.id", ask.get("group").asText());
        settings.put("share.acknowledgement.mode", "explicit");
        settings.put("max.poll.records", 10);
        settings.put("fetch.max.wait.ms", 100);
        var consumer = new KafkaShareConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(List.of(Driver.topic(ask)));
        return consumer;
    }

    static void poll(KafkaShareConsumer<String, String> consumer, JsonNode ask, ArrayNode records) {
        for (ConsumerRecord<String, String> record : consumer.poll(Duration.ofMillis(200))) {
            String verdict = ask.get("verdicts").path(record.value()).asText("accept");
            consumer.acknowledge(record, AcknowledgeType.valueOf(verdict.toUpperCase(Locale.ROOT)));
            records.addArray().add(record.value()).add(record.deliveryCount().orElseThrow());
        }
        consumer.commitSync().values().forEach(error -> error.ifPresent(thrown -> { throw thrown; }));
    }
}
