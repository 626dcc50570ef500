// A Tallyring client for game servers, and a small program that uses it: java Leaderboard.java
import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.*;
import java.math.BigDecimal;
import java.net.*;
import java.net.http.*;
import java.security.*;
import java.security.cert.CertificateFactory;
import java.time.*;
import java.util.*;
import java.util.concurrent.*;
import javax.net.ssl.*;

/** Replace this class with your game server. */
public class Leaderboard {
  private static final String USAGE = """
      usage: java Leaderboard.java BOARD URL...
      Input lines: add POINTS KEY TIME MEMBER | page OFFSET | rank MEMBER
      Environment: TALLYRING_TOKEN, TALLYRING_CA_FILE, TIMEOUT_S""";

  private static String position; // a game server keeps one per player

  public static void main(String[] args) throws Exception {
    if (args.length < 2) {
      System.err.println(USAGE);
      System.exit(1);
    }
    System.setOut(new PrintStream(System.out, true, UTF_8));
    var env = System.getenv();
    var client = new TallyringClient(List.of(args).subList(1, args.length), env.getOrDefault("TALLYRING_TOKEN", ""),
        env.getOrDefault("TALLYRING_CA_FILE", ""), Duration.ofSeconds(Long.parseLong(env.getOrDefault("TIMEOUT_S", "3"))));
    var input = new BufferedReader(new InputStreamReader(System.in, UTF_8));
    int exitCode = 0;
    for (String line; (line = input.readLine()) != null; ) {
      try {
        run(client, args[0], line);
      } catch (IOException | IllegalArgumentException | DateTimeException error) {
        System.err.println(error instanceof IOException ? error.getMessage() : USAGE);
        exitCode = 1;
      }
    }
    System.exit(exitCode);
  }

  private static void run(TallyringClient client, String board, String line) throws IOException, InterruptedException {
    var fields = line.split(" ", line.startsWith("add ") ? 5 : 2);
    if (fields.length == 5) {
      var result = new TallyringClient.Result(fields[4], new BigDecimal(fields[1]), fields[2], Instant.parse(fields[3]));
      var receipt = client.submit(board, result);
      position = receipt.position();
      System.out.println("stored duplicate=" + receipt.duplicate() + " late=" + receipt.late());
      return;
    }
    var ranks = switch (fields.length == 2 ? fields[0] : "") {
      case "page" -> client.page(board, Integer.parseInt(fields[1]), 10, position);
      case "rank" -> client.rank(board, fields[1], position);
      default -> throw new IllegalArgumentException(line);
    };
    if (ranks.missedAfter()) position = null;
    for (var row : ranks.rows()) System.out.println("  " + row.rank() + ". " + row.member() + " " + row.score().toPlainString());
    System.out.println("total=" + ranks.total() + " stale=" + ranks.stale() + " missed_after=" + ranks.missedAfter());
  }
}

/** Safe for concurrent use. Share one, so that all calls skip a failed region. */
final class TallyringClient {
  /**
   * Counts once however often it is submitted, provided that no field changes.
   * The key can be the match ID, and {@code at} is when the match ended.
   */
  public record Result(String member, BigDecimal points, String key, Instant at) {}

  /**
   * Pass the position as {@code after} to read this write. Duplicate: an earlier attempt counted.
   * Late: closed windows in which the result did not count.
   */
  public record Receipt(String position, boolean duplicate, List<String> late) {}

  public record Row(long rank, String member, BigDecimal score) {}

  /** Stale: no region had current ranks. MissedAfter: the write may be missing, so discard its position. */
  public record Ranks(List<Row> rows, long total, boolean stale, boolean missedAfter) {}

  /** Repeating the request will not help. Branch on the code. */
  public static final class RejectedException extends IOException {
    public final String code;

    RejectedException(String code, String detail) {
      super("rejected " + code + ": " + detail);
      this.code = code;
    }
  }

  /** The outcome is unknown, as after an interrupt. Store the Result, and submit it again later. */
  public static final class UnavailableException extends IOException {
    UnavailableException(Set<String> failures) {
      super("unavailable: " + String.join("; ", failures));
    }
  }

  private static final int CONNECTIONS_PER_REGION = 64; // limits the attempts in flight; further calls wait for a place

  private final List<String> regions;
  private final Map<String, Semaphore> places = new HashMap<>();
  private final String token;
  private final long timeoutNanos;
  private final HttpClient http;
  private final Map<String, Long> skippedUntil = new ConcurrentHashMap<>();

  /**
   * Takes the regions' URLs, nearest first. The token and caFile may be empty.
   * The timeout limits one attempt, and must exceed the agents' api.after_wait_s (2 s).
   */
  public TallyringClient(List<String> urls, String token, String caFile, Duration timeout) throws IOException, GeneralSecurityException {
    for (var url : urls) {
      if (!url.matches("https?://.+")) throw new IllegalArgumentException(url + " must start with http:// or https://");
      var uri = URI.create(url); // it has no host if the port is not a number
      if (uri.getHost() == null || uri.getPort() > 65535) throw new IllegalArgumentException(url + " is not a valid URL");
    }
    this.regions = urls.stream().map(url -> url.replaceAll("/+$", "")).toList();
    for (var region : regions) places.put(region, new Semaphore(CONNECTIONS_PER_REGION, true));
    this.token = token;
    this.timeoutNanos = timeout.toNanos();
    this.http = HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).connectTimeout(timeout)
        .sslContext(caFile.isEmpty() ? SSLContext.getDefault() : trusting(caFile)).build();
  }

  private static SSLContext trusting(String caFile) throws IOException, GeneralSecurityException {
    var authorities = KeyStore.getInstance(KeyStore.getDefaultType());
    authorities.load(null, null);
    try (var pem = new FileInputStream(caFile)) {
      for (var certificate : CertificateFactory.getInstance("X.509").generateCertificates(pem)) {
        authorities.setCertificateEntry("ca" + authorities.size(), certificate);
      }
    }
    if (authorities.size() == 0) throw new KeyStoreException(caFile + " contains no certificate");
    var trust = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
    trust.init(authorities);
    var context = SSLContext.getInstance("TLS");
    context.init(null, trust.getTrustManagers(), null);
    return context;
  }

  /** Returns once a region has stored the result. */
  public Receipt submit(String board, Result result) throws RejectedException, UnavailableException, InterruptedException {
    var body = "{\"member\": %s, \"add\": %s, \"key\": %s, \"at\": %s}".formatted(
        Json.quote(result.member()), result.points().toPlainString(), Json.quote(result.key()), result.at().toEpochMilli());
    var document = call(entriesPath(board), body, null).body();
    var entry = document.get("entries").list().get(0);
    var late = entry.get("late").list().stream().map(Json::text).toList();
    return new Receipt(document.get("position").text(), entry.get("duplicate").isTrue(), late);
  }

  /** Reads consecutive ranks. {@code after} is a Receipt's position, or null. */
  public Ranks page(String board, int offset, int limit, String after) throws RejectedException, UnavailableException, InterruptedException {
    var reply = call(entriesPath(board) + "?offset=" + offset + "&limit=" + limit, null, after);
    return ranks(reply, reply.body().get("entries").list(), after);
  }

  /** Returns the member's row, or no row if the member is not ranked. */
  public Ranks rank(String board, String member, String after) throws RejectedException, UnavailableException, InterruptedException {
    // These would address another route.
    if (Set.of("", ".", "..").contains(member)) throw new RejectedException("malformed", "invalid member name");
    var reply = call(entriesPath(board) + "/" + escape(member), null, after);
    return ranks(reply, reply.status() == 200 ? List.of(reply.body()) : List.of(), after);
  }

  private static Ranks ranks(Reply reply, List<Json> entries, String after) {
    var rows = entries.stream().map(row -> new Row(row.get("rank").number().longValue(), row.get("member").text(), row.get("score").number()));
    return new Ranks(rows.toList(), reply.body().get("total").number().longValue(), reply.stale(), !Objects.equals(reply.after(), after));
  }

  private static String entriesPath(String board) {
    return "/v1/boards/" + escape(board) + "/entries";
  }

  private static String escape(String text) {
    return URLEncoder.encode(text, UTF_8).replace("+", "%20"); // in a path, + is not a space
  }

  private record Request(String path, String body, String after, long deadline) {}

  private record Reply(int status, Json body, boolean stale, long retryAfterSeconds, String after) {
    static Reply none(String reason) {
      return new Reply(0, new Json(Map.of("detail", reason)), false, 0, null);
    }

    static Reply notSent(String reason) {
      return new Reply(0, new Json(Map.of("detail", "not sent: " + reason, "definite", true)), false, 0, null);
    }

    String code() { return body.get("code").text(); }
    String detail() { return body.has("detail") ? body.get("detail").text() : "unexpected response with status " + status; }
    boolean ok() { return (status == 200 && (body.has("entries") || body.has("rank"))) || code().equals("not_ranked"); }

    /** An error without a code comes from the network or a proxy. */
    boolean regionFailed() {
      return status != 429 && !code().equals("too_stale") && (status >= 500 || Set.of("", "leaving", "removed", "fork").contains(code()));
    }
  }

  /** Tries the regions in rounds until the deadline. */
  private Reply call(String path, String body, String after) throws RejectedException, UnavailableException, InterruptedException {
    long deadline = System.nanoTime() + (regions.size() + 3) * timeoutNanos;
    var failures = new LinkedHashSet<String>();
    boolean maybeStored = false;
    while (true) {
      var request = new Request(path, body, after, deadline);
      var untried = new ArrayDeque<>(usableRegions());
      long pauseSeconds = 0;
      while (!untried.isEmpty()) {
        var region = untried.remove();
        var reply = send(region, request, timeoutNanos);
        if (reply.stale() && (reply.ok() || reply.status() == 404)) {
          for (var other : untried) {
            var current = send(other, request, timeoutNanos / 2);
            if (current.ok() && !current.stale()) return current;
          }
        }
        if (reply.ok()) return reply;
        failures.add(region + ": " + (reply.code() + " " + reply.detail()).strip());
        if (reply.code().equals("too_stale") && after != null) continue;
        pauseSeconds = Math.max(pauseSeconds, Math.max(reply.retryAfterSeconds(), 1));
        if (reply.status() == 429) break; // a failover would bypass the member's rate limit
        if (!reply.regionFailed()) {
          if (maybeStored) throw new UnavailableException(failures); // this rejection says nothing about the earlier attempt
          throw new RejectedException(reply.code(), reply.detail());
        }
        maybeStored |= body != null && !reply.body().get("definite").isTrue();
      }
      after = null; // the write may never arrive
      if (deadline - System.nanoTime() <= TimeUnit.SECONDS.toNanos(pauseSeconds)) throw new UnavailableException(failures);
      TimeUnit.SECONDS.sleep(pauseSeconds);
    }
  }

  /** Omits those that failed recently, unless all did. */
  private List<String> usableRegions() {
    long now = System.nanoTime();
    var healthy = regions.stream().filter(region -> now - skippedUntil.getOrDefault(region, now) >= 0).toList();
    return healthy.isEmpty() ? regions : healthy;
  }

  private Reply send(String region, Request request, long limitNanos) throws InterruptedException {
    long waitNanos = (request.deadline() - System.nanoTime()) / 2; // leaves time for the attempt
    if (!places.get(region).tryAcquire(waitNanos, TimeUnit.NANOSECONDS)) return Reply.notSent("too many concurrent calls");
    try {
      if (!usableRegions().contains(region)) return Reply.notSent("another call has failed there");
      long leftNanos = request.deadline() - System.nanoTime();
      if (leftNanos <= 0) return Reply.notSent("deadline exceeded");
      boolean isShortened = leftNanos < limitNanos; // then a timeout says nothing about the region
      var reply = attempt(region, request, Math.min(limitNanos, leftNanos));
      if (reply.ok()) skippedUntil.remove(region);
      else if (reply.regionFailed() && !isShortened) skippedUntil.put(region, System.nanoTime() + 2 * timeoutNanos);
      return reply;
    } finally {
      places.get(region).release();
    }
  }

  private Reply attempt(String region, Request request, long limitNanos) throws InterruptedException {
    var query = request.after() == null ? "" : (request.path().contains("?") ? "&" : "?") + "after=" + escape(request.after());
    var builder = HttpRequest.newBuilder(URI.create(region + request.path() + query));
    if (!token.isEmpty()) builder.header("Authorization", "Bearer " + token);
    if (request.body() != null) builder.header("Content-Type", "application/json").POST(HttpRequest.BodyPublishers.ofString(request.body()));
    var pending = http.sendAsync(builder.build(), HttpResponse.BodyHandlers.ofString(UTF_8));
    try {
      var response = pending.get(limitNanos, TimeUnit.NANOSECONDS); // HttpRequest's own timeout does not cover the body
      boolean stale = request.body() == null && response.headers().allValues("Tallyring-Stale").contains("true");
      var retryAfter = response.headers().firstValue("Retry-After").filter(value -> value.matches("\\d{1,9}")).orElse("0");
      return new Reply(response.statusCode(), Json.parse(response.body()), stale, Long.parseLong(retryAfter), request.after());
    } catch (TimeoutException error) {
      return Reply.none("timed out");
    } catch (ExecutionException error) {
      return Reply.none(error.getCause().toString());
    } finally {
      pending.cancel(true); // closes the connection of an unfinished request
    }
  }
}

/** The JDK has no JSON support. If your server has a JSON library, use that instead. */
record Json(Object value) {
  Json get(String name) { return new Json(value instanceof Map<?, ?> fields ? fields.get(name) : null); }
  List<Json> list() { return value instanceof List<?> items ? items.stream().map(Json::new).toList() : List.of(); }
  String text() { return value instanceof String text ? text : ""; }
  BigDecimal number() { return value == null ? BigDecimal.ZERO : (BigDecimal) value; }
  boolean isTrue() { return Boolean.TRUE.equals(value); }
  boolean has(String name) { return get(name).value != null; }

  static String quote(String text) {
    var quoted = new StringBuilder("\"");
    for (char c : text.toCharArray()) {
      quoted.append(c < ' ' || c > '~' || c == '"' || c == '\\' ? "\\u" + HexFormat.of().toHexDigits(c) : c);
    }
    return quoted.append('"').toString();
  }

  /** The result has no fields if the text is not JSON, such as a proxy's error page. */
  static Json parse(String text) {
    try {
      return new Json(new Parser(text).value());
    } catch (IllegalArgumentException | IndexOutOfBoundsException error) {
      return new Json(null);
    }
  }

  private static final class Parser {
    private final String text;
    private int index;

    Parser(String text) { this.text = text; }

    Object value() {
      if (accept("{")) {
        var fields = new HashMap<String, Object>();
        while (!accept("}")) {
          if (!fields.isEmpty()) expect(",");
          expect("\"");
          var name = restOfString();
          expect(":");
          fields.put(name, value());
        }
        return fields;
      }
      if (accept("[")) {
        var items = new ArrayList<>();
        while (!accept("]")) {
          if (!items.isEmpty()) expect(",");
          items.add(value());
        }
        return items;
      }
      if (accept("\"")) return restOfString();
      if (accept("true")) return true;
      if (accept("false")) return false;
      if (accept("null")) return null;
      int start = index;
      while (index < text.length() && "+-.0123456789Ee".indexOf(text.charAt(index)) >= 0) index++;
      return new BigDecimal(text.substring(start, index));
    }

    String restOfString() {
      var string = new StringBuilder();
      for (char c; (c = text.charAt(index++)) != '"'; ) {
        if (c != '\\') {
          string.append(c);
        } else if (text.charAt(index) == 'u') {
          string.append((char) HexFormat.fromHexDigits(text, index + 1, index + 5));
          index += 5;
        } else {
          string.append("\"\\/\b\f\n\r\t".charAt("\"\\/bfnrt".indexOf(text.charAt(index++))));
        }
      }
      return string.toString();
    }

    boolean accept(String token) {
      while (Character.isWhitespace(text.charAt(index))) index++;
      if (!text.startsWith(token, index)) return false;
      index += token.length();
      return true;
    }

    void expect(String token) {
      if (!accept(token)) throw new IllegalArgumentException("expected " + token + " at offset " + index);
    }
  }
}
