// Prints what Kafka's own serializers write, one name and its bytes in hex in each line. Made java.txt:
//   java -cp '.cache/kafka/libs/*' tests/support/serialized/Serialize.java > tests/support/serialized/java.txt
import java.util.*;
import org.apache.kafka.common.serialization.*;
import org.apache.kafka.connect.data.*;
import org.apache.kafka.connect.json.JsonConverter;

public class Serialize {
    static void print(String name, byte[] data) {
        System.out.println(name + " " + HexFormat.of().formatHex(data));
    }

    public static void main(String[] arguments) {
        print("short", new ShortSerializer().serialize("t", (short) -7));
        print("integer", new IntegerSerializer().serialize("t", 1003));
        print("long", new LongSerializer().serialize("t", 1234567L));
        print("time", new LongSerializer().serialize("t", 1795522981822L));
        print("float", new FloatSerializer().serialize("t", 0.1f));
        print("double", new DoubleSerializer().serialize("t", 19.99));
        print("uuid", new UUIDSerializer().serialize("t", UUID.fromString("123e4567-e89b-42d3-a456-426614174000")));
        StringSerializer wide = new StringSerializer();
        wide.configure(Map.of("serializer.encoding", "UTF-16"), false);
        print("utf-16", wide.serialize("t", "Gr\u00f6\u00dfe 42"));

        JsonConverter converter = new JsonConverter();
        converter.configure(Map.of(), false);
        Schema key = SchemaBuilder.struct().name("shop.customers.Key").field("id", Schema.INT32_SCHEMA).build();
        print("connect-key", converter.fromConnectData("t", key, new Struct(key).put("id", 1004)));
        SchemaBuilder columns = SchemaBuilder.struct().name("shop.customers.Value").optional();
        for (int column = 0; column < 40; column++) {
            columns.field("column_" + column, Schema.OPTIONAL_STRING_SCHEMA);
        }
        Schema row = columns.build();
        Schema change = SchemaBuilder.struct().name("shop.customers.Envelope")
            .field("before", row).field("after", row).field("op", Schema.STRING_SCHEMA).build();
        Struct value = new Struct(change).put("after", new Struct(row).put("column_0", "Zo\u00eb")).put("op", "c");
        print("connect-value", converter.fromConnectData("t", change, value));
    }
}
