import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.IntSupplier;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.*;

/** The driver of Java's client. An instance is one job; drivers.py describes the input, the loads and the output. */
public class Profiles {
    static final Duration POLL = Duration.ofMillis(50);
    static final int VALUES_BYTES = 200_000; // of the different values of a job: more than a compressor looks back
    static final ExecutorService THREADS = Executors.newCachedThreadPool();

    record Result(long records, double seconds) {}

    final Map<String, String> words = new HashMap<>();
    final List<byte[]> values = new ArrayList<>();
    final Queue<Runnable> closers = new ConcurrentLinkedQueue<>();
    final String topic;
    final String[] offsets;
    int sent;

    public static void main(String[] args) {
        var results = System.out;
        System.setOut(System.err); // for the client's log
        try (var lines = new Scanner(System.in)) {
            while (lines.hasNextLine()) {
                var job = new Profiles(lines.nextLine());
                var result = job.run();
                for (var closed : job.closers.stream().map(THREADS::submit).toList()) closed.get();
                results.println(result.records() + " " + result.seconds() + " " + job.sent);
            }
        } catch (Exception error) {
            error.printStackTrace();
            System.exit(1);
        }
        System.exit(0);
    }

    Profiles(String line) {
        for (var word : line.split(" ")) words.put(word.split("=")[0], word.split("=")[1]);
        topic = words.get("topic");
        offsets = words.get("offsets").split(",");
        int size = number("value_bytes");
        var half = new byte[size / 2];
        while (values.size() <= VALUES_BYTES / size) {
            ThreadLocalRandom.current().nextBytes(half);
            values.add(Arrays.copyOf(half, size));
        }
    }

    Result run() throws Exception {
        return switch (words.get("load")) {
            case "produce" -> produce();
            case "transact" -> transact();
            case "connect" -> connect();
            case "echo" -> echo();
            case "follow" -> follow();
            case "commit" -> commit();
            case "consume" -> consume();
            default -> throw new IllegalArgumentException("unknown load " + words.get("load"));
        };
    }

    Result produce() {
        try (var producer = producer()) {
            return time(() -> send(producer));
        }
    }

    Result transact() {
        words.put("producer.transactional.id", words.get("id"));
        try (var producer = producer()) {
            producer.initTransactions();
            return time(() -> {
                producer.beginTransaction();
                int records = send(producer);
                producer.commitTransaction();
                return records;
            });
        }
    }

    Result connect() {
        return time(() -> {
            try (var producer = producer()) {
                return send(producer);
            }
        });
    }

    Result echo() {
        var consumer = consumer(0);
        try (var producer = producer()) {
            return time(() -> {
                int records = send(producer), read = 0;
                while (read < records) read += consumer.poll(POLL).count();
                return records;
            });
        }
    }

    Result follow() throws Exception {
        var consumer = consumer(0);
        var done = new AtomicBoolean();
        var reading = THREADS.submit(() -> {
            while (!done.get()) consumer.poll(POLL);
        });
        var result = produce();
        done.set(true);
        reading.get();
        return result;
    }

    Result commit() {
        words.put("consumer.max.poll.records", "1");
        var consumer = consumer(0);
        return time(() -> {
            int records = consumer.poll(POLL).count();
            if (records > 0) consumer.commitSync();
            return records;
        });
    }

    Result consume() throws Exception {
        long began = System.nanoTime(), records = 0;
        var readers = new ArrayList<Future<Long>>();
        while (readers.size() < Math.max(number("groups"), 1)) {
            int group = readers.size();
            readers.add(THREADS.submit(() -> {
                var consumer = consumer(group);
                IntSupplier poll = () -> consumer.poll(POLL).count();
                return repeat(poll, first(poll));
            }));
        }
        for (var reader : readers) records += reader.get();
        return new Result(records, secondsSince(began));
    }

    Result time(IntSupplier step) {
        first(step);
        long began = System.nanoTime();
        return new Result(repeat(step, 0), secondsSince(began));
    }

    static int first(IntSupplier step) {
        int records = 0;
        while (records == 0) records = step.getAsInt();
        return records;
    }

    long repeat(IntSupplier step, long records) {
        long began = System.nanoTime(), wanted = number("records");
        double seconds = Double.parseDouble(words.get("seconds"));
        while (records == 0 || (records < wanted && secondsSince(began) < seconds)) records += step.getAsInt();
        return records;
    }

    static double secondsSince(long began) {
        return (System.nanoTime() - began) / 1e9;
    }

    int send(Producer<byte[], byte[]> producer) {
        int burst = number("burst");
        for (int end = sent + burst; sent < end; sent++) {
            producer.send(new ProducerRecord<>(topic, sent % offsets.length, null, values.get(sent % values.size())));
        }
        producer.flush();
        return burst;
    }

    Producer<byte[], byte[]> producer() {
        var options = options("producer.", ProducerConfig.configNames());
        return new KafkaProducer<>(options, new ByteArraySerializer(), new ByteArraySerializer());
    }

    Consumer<byte[], byte[]> consumer(int group) {
        var options = options("consumer.", ConsumerConfig.configNames());
        options.putAll(Map.of("enable.auto.commit", "false", "auto.offset.reset", "earliest"));
        if (number("groups") > 0) options.put("group.id", words.get("id") + "-" + group);
        var consumer = new KafkaConsumer<>(options, new ByteArrayDeserializer(), new ByteArrayDeserializer());
        if (number("groups") > 0) {
            closers.add(consumer::close);
            consumer.subscribe(List.of(topic));
            return consumer;
        }
        closers.add(() -> consumer.close(CloseOptions.timeout(POLL))); // does not wait for the last Fetch
        var partitions = new ArrayList<TopicPartition>();
        for (int index = 0; index < offsets.length; index++) partitions.add(new TopicPartition(topic, index));
        consumer.assign(partitions);
        for (var each : partitions) consumer.seek(each, Long.parseLong(offsets[each.partition()]));
        return consumer;
    }

    Map<String, Object> options(String prefix, Set<String> known) {
        var options = new HashMap<String, Object>(Map.of("bootstrap.servers", words.get("broker")));
        words.forEach((name, value) -> {
            if (name.startsWith(prefix)) options.put(name.substring(prefix.length()), value);
        });
        if (!known.containsAll(options.keySet())) throw new IllegalArgumentException("unknown option in " + options);
        return options;
    }

    int number(String name) {
        return Integer.parseInt(words.get(name));
    }
}
