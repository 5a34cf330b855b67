import java.io.FileInputStream;
import java.io.PrintStream;
import java.util.Properties;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.clients.producer.RecordMetadata;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * Java's producer in the manner of stock_clients.py: writes until SIGTERM, and prints what it is told.
 *
 * <p>Arguments: TOPIC PARTITIONS SERVERS [PROPERTIES_FILE]
 */
public class StockProducer {
    private static final long PAUSE_MS = "yes".equals(System.getenv("SHORT")) ? 40 : 10;
    private static final PrintStream EVENTS = System.out;
    private static volatile boolean isStopped;

    public static void main(String[] args) throws Exception {
        System.setOut(System.err);  // for the client's log
        var settings = new Properties();
        if (args.length > 3) {
            try (var file = new FileInputStream(args[3])) {
                settings.load(file);
            }
        }
        settings.put("bootstrap.servers", args[2]);
        var main = Thread.currentThread();
        main.setUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        });
        Runtime.getRuntime().addShutdownHook(new Thread(() -> stop(main)));
        var parent = ProcessHandle.current().parent().orElseThrow();
        try (var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
            for (long number = 0; !isStopped && parent.isAlive(); number++) {
                for (int partition = 0; partition < Integer.parseInt(args[1]); partition++) {
                    String value = "java:" + number;
                    double sentAt = now();
                    producer.send(
                            new ProducerRecord<>(args[0], partition, null, value),
                            (stored, error) -> tell(value, sentAt, stored, error));
                }
                Thread.sleep(PAUSE_MS);
            }
        }
    }

    /** Waits for the answers to all records, and ends with 0 in place of the status of a signal. */
    private static void stop(Thread main) {
        isStopped = true;
        try {
            main.join();
        } catch (InterruptedException error) {
            return;
        }
        Runtime.getRuntime().halt(0);
    }

    private static void tell(String value, double sentAt, RecordMetadata stored, Exception error) {
        String event = error == null
                ? "\"acked\", " + stored.partition() + ", " + stored.offset() + ", \"" + value
                : "\"error\", -1, -1, \"" + value + ": " + error.getClass().getSimpleName();
        EVENTS.println("[" + event + "\", " + sentAt + ", " + now() + "]");
    }

    /** On Linux this is the clock of Python's time.monotonic. */
    private static double now() {
        return System.nanoTime() / 1e9;
    }
}
