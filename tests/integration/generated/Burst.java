import java.io.IOException;
import java.math.BigDecimal;
import java.time.*;
import java.util.List;

/** Replaces the example's program: submits COUNT results at once, and prints each outcome. */
public class Burst {
  /** The arguments are COUNT TIMEOUT_S URL... */
  public static void main(String[] args) throws Exception {
    var client = new TallyringClient(List.of(args).subList(2, args.length), "", "", Duration.ofSeconds(Long.parseLong(args[1])));
    for (int key = 0; key < Integer.parseInt(args[0]); key++) {
      var result = new TallyringClient.Result("ann", BigDecimal.ONE, Integer.toString(key), Instant.now());
      new Thread(() -> {
        try {
          client.submit("b", result);
          System.out.println("stored");
        } catch (IOException | InterruptedException error) {
          System.out.println(error.getMessage());
        }
      }).start();
    }
  }
}
