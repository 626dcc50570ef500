// A Tallyring client for game servers, and a small program that uses it: dotnet run Leaderboard.cs
// Native AOT would need NuGet packages. In a project, delete the next line.
#:property PublishAot=false

using System.Collections.Concurrent;
using System.Diagnostics;
using System.Globalization;
using System.Security.Cryptography.X509Certificates;
using System.Text;
using System.Text.Json;

/// <summary>Counts once however often it is submitted, provided that no field changes.
/// Key can be the match ID, and At is when the match ended.</summary>
public record Result(string Member, decimal Points, string Key, DateTimeOffset At);

/// <summary>Pass Position as <c>after</c> to read this write. Duplicate: an earlier attempt counted.
/// Late: closed windows in which the result did not count.</summary>
public record Receipt(string Position, bool Duplicate, string[] Late);

public record Row(long Rank, string Member, decimal Score);

/// <summary>Stale: no region had current ranks. MissedAfter: the write may be missing, so discard its position.</summary>
public record Ranks(Row[] Rows, long Total, bool Stale, bool MissedAfter);

/// <summary>Repeating the request will not help. Branch on Code.</summary>
public class RejectedException(string code, string detail) : Exception($"rejected {code}: {detail}")
{
    public string Code => code;
}

/// <summary>The outcome is unknown, as after a cancellation. Store the Result, and submit it again later.</summary>
public class UnavailableException(IEnumerable<string> failures) : Exception($"unavailable: {string.Join("; ", failures)}");

/// <summary>Safe for concurrent use. Share one, so that all calls skip a failed region.</summary>
public sealed class TallyringClient : IDisposable
{
    const int ConnectionsPerRegion = 64; // limits the attempts in flight; further calls wait for a place

    readonly string[] regions;
    readonly Dictionary<string, SemaphoreSlim> places = [];
    readonly TimeSpan timeout;
    readonly HttpClient http;
    readonly ConcurrentDictionary<string, long> failedAt = new();

    /// <summary>Takes the regions' URLs, nearest first.
    /// The timeout limits one attempt, and must exceed the agents' api.after_wait_s (2 s).</summary>
    public TallyringClient(IEnumerable<string> urls, string? token, string? caFile, TimeSpan timeout)
    {
        regions = [.. urls.Select(url => url.TrimEnd('/'))];
        foreach (var url in regions)
        {
            if (!url.StartsWith("http://") && !url.StartsWith("https://")) throw new ArgumentException($"{url} must start with http:// or https://");
            if (!Uri.TryCreate(url, UriKind.Absolute, out _)) throw new ArgumentException($"{url} is not a valid URL");
            places[url] = new(ConnectionsPerRegion);
        }
        this.timeout = timeout;
        var handler = new SocketsHttpHandler { AllowAutoRedirect = false, ConnectTimeout = timeout, MaxConnectionsPerServer = ConnectionsPerRegion };
        if (!string.IsNullOrEmpty(caFile))
        {
            // Unlike a validation callback, a policy leaves the host name check in place.
            var policy = new X509ChainPolicy { TrustMode = X509ChainTrustMode.CustomRootTrust, RevocationMode = X509RevocationMode.NoCheck };
            policy.CustomTrustStore.ImportFromPemFile(caFile);
            if (policy.CustomTrustStore.Count == 0) throw new ArgumentException($"{caFile} contains no certificate");
            handler.SslOptions.CertificateChainPolicy = policy;
        }
        http = new HttpClient(handler);
        if (!string.IsNullOrEmpty(token)) http.DefaultRequestHeaders.Authorization = new("Bearer", token);
    }

    public void Dispose() => http.Dispose();

    /// <summary>Returns once a region has stored the result.</summary>
    public async Task<Receipt> SubmitAsync(string board, Result result, CancellationToken cancellation = default)
    {
        ArgumentNullException.ThrowIfNull(result.Key); // without a key, every retry would count
        var entry = new { member = result.Member, add = result.Points, key = result.Key, at = result.At.ToUnixTimeMilliseconds() };
        var reply = await CallAsync(EntriesPath(board), JsonSerializer.Serialize(entry), null, cancellation);
        var stored = reply.Body.Entries![0].Deserialize<Receipt>(JsonSerializerOptions.Web)!;
        return new(reply.Body.Position, stored.Duplicate, stored.Late ?? []);
    }

    /// <summary>Reads consecutive ranks.</summary>
    public async Task<Ranks> PageAsync(string board, int offset, int limit, string? after = null, CancellationToken cancellation = default)
    {
        var reply = await CallAsync($"{EntriesPath(board)}?offset={offset}&limit={limit}", null, after, cancellation);
        return new([.. reply.Body.Entries!.Select(entry => entry.Deserialize<Row>(JsonSerializerOptions.Web)!)],
            reply.Body.Total, reply.Stale, reply.After != after);
    }

    /// <summary>Returns the member's row, or no row if the member is not ranked.</summary>
    public async Task<Ranks> RankAsync(string board, string member, string? after = null, CancellationToken cancellation = default)
    {
        // These would address another route.
        if (member is "" or "." or "..") throw new RejectedException("malformed", "invalid member name");
        var reply = await CallAsync($"{EntriesPath(board)}/{Uri.EscapeDataString(member)}", null, after, cancellation);
        var body = reply.Body;
        return new(body.Rank > 0 ? [new(body.Rank, body.Member, body.Score)] : [], body.Total, reply.Stale, reply.After != after);
    }

    static string EntriesPath(string board) => $"/v1/boards/{Uri.EscapeDataString(board)}/entries";

    // The fields of a write, a page, a rank or a problem document. Definite: this attempt stored nothing.
    record Document(
        JsonElement[]? Entries = null, string Position = "", long Total = 0, long Rank = 0, string Member = "", decimal Score = 0,
        string Code = "", string? Detail = null, bool Definite = false);

    // Status is 0 without a complete response.
    record Reply(int Status, Document Body, bool Stale = false, double RetryAfterSeconds = 0, string? After = null)
    {
        public bool Ok => (Status == 200 && (Body.Entries is not null || Body.Rank > 0)) || Body.Code == "not_ranked";
        public string Detail => Body.Detail ?? $"unexpected response with status {Status}";

        // An error without a code comes from the network or a proxy.
        public bool RegionFailed =>
            Status != 429 && Body.Code != "too_stale" && (Status >= 500 || Body.Code is "" or "leaving" or "removed" or "fork");
    }

    // Tries the regions in rounds until the deadline.
    async Task<Reply> CallAsync(string path, string? body, string? after, CancellationToken cancellation)
    {
        var clock = Stopwatch.StartNew();
        var failures = new HashSet<string>();
        var maybeStored = false;
        while (true)
        {
            var usable = UsableRegions();
            var pauseSeconds = 0.0;
            foreach (var (index, region) in usable.Index())
            {
                var reply = await SendAsync(region, timeout);
                if (reply.Stale && (reply.Ok || reply.Status == 404))
                {
                    foreach (var other in usable[(index + 1)..])
                        if (await SendAsync(other, timeout / 2) is { Ok: true, Stale: false } current) return current;
                }
                if (reply.Ok) return reply;
                failures.Add($"{region}: " + $"{reply.Body.Code} {reply.Detail}".Trim());
                if (reply.Body.Code == "too_stale" && after is not null) continue;
                pauseSeconds = Math.Max(pauseSeconds, Math.Max(reply.RetryAfterSeconds, 1));
                if (reply.Status == 429) break; // a failover would bypass the member's rate limit
                if (!reply.RegionFailed) // a rejection says nothing about an earlier attempt
                    throw maybeStored ? new UnavailableException(failures) : new RejectedException(reply.Body.Code, reply.Detail);
                maybeStored |= body is not null && !reply.Body.Definite;
            }
            after = null; // the write may never arrive
            if (TimeLeft().TotalSeconds <= pauseSeconds) throw new UnavailableException(failures);
            await Task.Delay(TimeSpan.FromSeconds(pauseSeconds), cancellation);
        }

        TimeSpan TimeLeft() => (regions.Length + 3) * timeout - clock.Elapsed;

        async Task<Reply> SendAsync(string region, TimeSpan limit)
        {
            var wait = TimeLeft() / 2; // leaves time for the attempt
            if (wait <= TimeSpan.Zero) return NotSent("deadline exceeded");
            if (!await places[region].WaitAsync(wait, cancellation)) return NotSent("too many concurrent calls");
            try
            {
                if (!UsableRegions().Contains(region)) return NotSent("another call has failed there");
                var left = TimeLeft();
                if (left <= TimeSpan.Zero) return NotSent("deadline exceeded");
                var isShortened = left < limit; // then a timeout says nothing about the region
                var query = after is null ? "" : $"{(path.Contains('?') ? '&' : '?')}after={Uri.EscapeDataString(after)}";
                var reply = await AttemptAsync(region + path + query, body, isShortened ? left : limit, cancellation);
                if (reply.Ok) failedAt.TryRemove(region, out _);
                else if (reply.RegionFailed && !isShortened) failedAt[region] = Stopwatch.GetTimestamp();
                return reply with { After = after };
            }
            finally { places[region].Release(); }
        }
    }

    static Reply NotSent(string reason) => new(0, new(Detail: $"not sent: {reason}", Definite: true));

    // Omits those that failed recently, unless all did.
    string[] UsableRegions()
    {
        var healthy = Array.FindAll(regions, region => !failedAt.TryGetValue(region, out var at) || Stopwatch.GetElapsedTime(at) >= 2 * timeout);
        return healthy.Length > 0 ? healthy : regions;
    }

    async Task<Reply> AttemptAsync(string url, string? body, TimeSpan limit, CancellationToken cancellation)
    {
        using var timer = CancellationTokenSource.CreateLinkedTokenSource(cancellation);
        timer.CancelAfter(limit); // also covers the response body
        using var request = new HttpRequestMessage(body is null ? HttpMethod.Get : HttpMethod.Post, url);
        if (body is not null) request.Content = new StringContent(body, Encoding.UTF8, "application/json");
        try
        {
            using var response = await http.SendAsync(request, timer.Token);
            var stale = body is null && response.Headers.TryGetValues("Tallyring-Stale", out var values) && values.Contains("true");
            var document = Parse(await response.Content.ReadAsByteArrayAsync(timer.Token));
            return new((int)response.StatusCode, document, stale, response.Headers.RetryAfter?.Delta?.TotalSeconds ?? 0);
        }
        catch (Exception error) when (error is HttpRequestException or OperationCanceledException)
        {
            cancellation.ThrowIfCancellationRequested();
            return new(0, new(Detail: error is HttpRequestException ? error.GetBaseException().Message : "timed out"));
        }
    }

    static Document Parse(byte[] content)
    {
        try { return JsonSerializer.Deserialize<Document>(content, JsonSerializerOptions.Web) ?? new(); }
        catch (JsonException) { return new(); } // such as a proxy's error page
    }
}

// Replace this class with your game server.
static class Program
{
    const string Usage = """
        usage: dotnet run Leaderboard.cs BOARD URL...
        Input lines: add POINTS KEY TIME MEMBER | page OFFSET | rank MEMBER
        Environment: TALLYRING_TOKEN, TALLYRING_CA_FILE, TIMEOUT_S
        """;

    static string? position; // a game server keeps one per player

    static async Task Main(string[] args)
    {
        CultureInfo.CurrentCulture = CultureInfo.InvariantCulture;
        Console.InputEncoding = Console.OutputEncoding = new UTF8Encoding();
        if (args.Length < 2 || !int.TryParse(Environment.GetEnvironmentVariable("TIMEOUT_S") ?? "3", out var seconds))
        {
            Fail(Usage);
            return;
        }
        using var client = new TallyringClient(args[1..], Environment.GetEnvironmentVariable("TALLYRING_TOKEN"),
            Environment.GetEnvironmentVariable("TALLYRING_CA_FILE"), TimeSpan.FromSeconds(seconds));
        while (Console.ReadLine() is { } line)
        {
            try { await RunAsync(client, args[0], line); }
            catch (Exception error) when (error is RejectedException or UnavailableException) { Fail(error.Message); }
            catch (Exception error) when (error is FormatException or OverflowException) { Fail(Usage); }
        }
    }

    static async Task RunAsync(TallyringClient client, string board, string line)
    {
        if (line.Split(' ', 5) is ["add", var points, var key, var at, var name])
        {
            var receipt = await client.SubmitAsync(board, new(name, decimal.Parse(points, NumberStyles.Float), key, DateTimeOffset.Parse(at)));
            position = receipt.Position;
            Console.WriteLine($"stored duplicate={(receipt.Duplicate ? "true" : "false")} late=[{string.Join(", ", receipt.Late)}]");
            return;
        }
        var ranks = line.Split(' ', 2) switch
        {
            ["page", var offset] => await client.PageAsync(board, int.Parse(offset), 10, position),
            ["rank", var member] => await client.RankAsync(board, member, position),
            _ => throw new FormatException(),
        };
        if (ranks.MissedAfter) position = null;
        foreach (var row in ranks.Rows) Console.WriteLine($"  {row.Rank}. {row.Member} {row.Score}");
        Console.WriteLine($"total={ranks.Total} stale={ranks.Stale} missed_after={ranks.MissedAfter}".ToLowerInvariant());
    }

    static void Fail(string message)
    {
        Console.Error.WriteLine(message);
        Environment.ExitCode = 1;
    }
}
