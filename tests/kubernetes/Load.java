import java.io.FileReader;
import java.time.Duration;
import java.util.List;
import java.util.Properties;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** Does with the Java client what load.py does with librdkafka. Reads client.properties in the working directory. */
public class Load {
    static final String NAME = "java-" + ProcessHandle.current().pid();
    static final long PAUSE_MS = 50;

    public static void main(String[] arguments) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> System.out.println("error " + error));
        var properties = new Properties();
        properties.load(new FileReader("client.properties"));
        properties.put("bootstrap.servers", arguments[0]);
        properties.put("group.id", NAME);
        properties.put("auto.offset.reset", "earliest");
        new Thread(() -> consume(properties)).start();
        produce(properties);
        System.out.println("flushed -");
    }

    static void produce(Properties properties) throws Exception {
        try (var producer = new KafkaProducer<>(properties, new StringSerializer(), new StringSerializer())) {
            for (int number = 0; System.in.available() == 0; number++) {
                String value = NAME + "-" + number;
                producer.send(new ProducerRecord<>("load", value, value), (place, error) -> System.out.println(
                    error != null ? "error " + error : "acknowledged " + place.partition() + ":" + place.offset() + ":" + value));
                Thread.sleep(PAUSE_MS);
            }
        }
    }

    static void consume(Properties properties) {
        var consumer = new KafkaConsumer<>(properties, new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(List.of("load"));
        while (true) {
            for (var record : consumer.poll(Duration.ofSeconds(1))) {
                System.out.println("consumed " + record.partition() + ":" + record.offset() + ":" + record.value());
            }
        }
    }
}
