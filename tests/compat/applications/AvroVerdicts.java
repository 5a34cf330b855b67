import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.nio.charset.StandardCharsets;
import org.apache.avro.Schema;
import org.apache.avro.SchemaCompatibility;

/** Reads two schemas from each line. Prints their texts, and whether each reads the other, with tabs between them. */
public class AvroVerdicts {
    public static void main(String[] arguments) throws IOException {
        var in = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        var out = new PrintStream(System.out, false, StandardCharsets.UTF_8);
        for (String line; (line = in.readLine()) != null; ) {
            String[] texts = line.split("\t");
            Schema one = parsed(texts[0]), other = parsed(texts[1]);
            out.println(one + "\t" + other + "\t" + reads(one, other) + "\t" + reads(other, one));
        }
        out.flush();
    }

    static Schema parsed(String text) {
        try {
            return new Schema.Parser().parse(text);
        } catch (RuntimeException invalid) {
            return null;
        }
    }

    static boolean reads(Schema reader, Schema writer) {
        if (reader == null || writer == null) {
            return false;
        }
        try {
            return SchemaCompatibility.checkReaderWriterCompatibility(reader, writer).getType()
                    == SchemaCompatibility.SchemaCompatibilityType.COMPATIBLE;
        } catch (RuntimeException ambiguousAlias) {
            return false;
        }
    }
}
