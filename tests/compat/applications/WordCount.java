import java.time.Duration;
import java.util.Arrays;
import java.util.Locale;
import java.util.Properties;
import java.util.Set;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import java.util.stream.Collectors;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.CloseOptions;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.StreamsConfig;
import org.apache.kafka.streams.errors.StreamsUncaughtExceptionHandler.StreamThreadExceptionResponse;
import org.apache.kafka.streams.kstream.Grouped;
import org.apache.kafka.streams.kstream.Materialized;
import org.apache.kafka.streams.kstream.Produced;

/**
 * Kafka Streams' first example: counts the words of one topic into another. Stores are in memory.
 *
 * Arguments after the fifth are settings: name=value. With application.server it prints what interactive queries see.
 */
public class WordCount {
    public static void main(String[] args) throws InterruptedException {
        String servers = args[0], application = args[1], lines = args[2], counts = args[3], state = args[4];
        Properties config = new Properties();
        config.put(StreamsConfig.APPLICATION_ID_CONFIG, application);
        config.put(StreamsConfig.BOOTSTRAP_SERVERS_CONFIG, servers);
        config.put(StreamsConfig.STATE_DIR_CONFIG, state);
        config.put(StreamsConfig.DSL_STORE_SUPPLIERS_CLASS_CONFIG,
                org.apache.kafka.streams.state.BuiltInDslStoreSuppliers.InMemoryDslStoreSuppliers.class);
        config.put(StreamsConfig.DEFAULT_KEY_SERDE_CLASS_CONFIG, Serdes.StringSerde.class);
        config.put(StreamsConfig.DEFAULT_VALUE_SERDE_CLASS_CONFIG, Serdes.StringSerde.class);
        config.put(StreamsConfig.COMMIT_INTERVAL_MS_CONFIG, 200);
        config.put(StreamsConfig.STATESTORE_CACHE_MAX_BYTES_CONFIG, 0); // every count is a record
        for (String setting : Arrays.copyOfRange(args, 5, args.length)) {
            config.put(setting.split("=", 2)[0], setting.split("=", 2)[1]);
        }
        CloseOptions closing = CloseOptions.timeout(Duration.ofSeconds(50));
        if (config.getProperty("group.protocol", "classic").equals("classic")) { // a streams group has its own
            config.putIfAbsent("session.timeout.ms", 20_000); // one that stands still for less is not left out, and nothing is counted twice
            config.put("heartbeat.interval.ms", 500);
            if (!config.containsKey("group.instance.id")) { // the others need not wait for the session's end
                closing.withGroupMembershipOperation(CloseOptions.GroupMembershipOperation.LEAVE_GROUP);
            }
        }

        StreamsBuilder builder = new StreamsBuilder();
        builder.<String, String>stream(lines)
                .flatMapValues(line -> Arrays.asList(line.toLowerCase(Locale.ROOT).split("\\W+")))
                .groupBy((key, word) -> word, Grouped.with(Serdes.String(), Serdes.String()))
                .count(Materialized.as("counts"))
                .toStream()
                .to(counts, Produced.with(Serdes.String(), Serdes.Long()));

        KafkaStreams streams = new KafkaStreams(builder.build(), config);
        streams.setUncaughtExceptionHandler(error -> {
            error.printStackTrace();
            return StreamThreadExceptionResponse.SHUTDOWN_CLIENT;
        });
        CountDownLatch ended = new CountDownLatch(1);
        streams.setStateListener((now, before) -> {
            System.out.println("state " + now);
            if (now == KafkaStreams.State.ERROR || now == KafkaStreams.State.NOT_RUNNING) {
                ended.countDown();
            }
        });
        Runtime.getRuntime().addShutdownHook(new Thread(() -> streams.close(closing)));
        streams.start();
        while (!ended.await(200, TimeUnit.MILLISECONDS)) {
            if (config.containsKey(StreamsConfig.APPLICATION_SERVER_CONFIG) && streams.state() == KafkaStreams.State.RUNNING) {
                printHosts(streams);
            }
        }
    }

    private static String printed = "";

    /** Prints each host of the store with its numbers of active and of standby partitions, when they have changed. */
    private static void printHosts(KafkaStreams streams) {
        String line = streams.streamsMetadataForStore("counts").stream()
                .map(each -> each.host() + ":" + repartitions(each.topicPartitions()) + "+" + repartitions(each.standbyTopicPartitions()))
                .sorted().collect(Collectors.joining(" ", "hosts ", ""));
        if (!line.equals(printed)) {
            System.out.println(printed = line);
        }
    }

    private static long repartitions(Set<TopicPartition> partitions) {
        return partitions.stream().filter(each -> each.topic().endsWith("-repartition")).count();
    }
}
