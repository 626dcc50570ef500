// Calls an agent through the generated C# client. test_generated_clients.py checks the output.
using System.Text.Json;
using Microsoft.Extensions.DependencyInjection;
using Tallyring;
using Tallyring.Api;
using Tallyring.Client;
using Tallyring.Extensions;
using Tallyring.Model;

using var services = Game.Connect(args[0], args[1]);
var boards = services.GetRequiredService<IBoardsApi>();
var entries = services.GetRequiredService<IEntriesApi>();
var ranks = services.GetRequiredService<IRanksApi>();

void Print(params object[] values) =>
    Console.WriteLine(string.Join(" ", values.Select(value => value is bool flag ? (flag ? "true" : "false") : value)));
T Must<T>(IOk<T> response) => response.Ok() ?? throw new Exception(response.RawContent);
async Task<BoardAnswer> Define(string board, Definition definition) => Must(await boards.DefineBoardAsync(board, definition));
async Task<WriteAnswer> Write(string board, object body) => Must(await entries.WriteEntriesAsync(board, body, partial: true));
async Task<MemberAnswer> Rank(string board, string member, WriteAnswer after) =>
    Must(await ranks.ShowRankAsync(board, member, after: after.Position, profiles: true));

var board = await Define("points", new(Rule.Sum) { Bands = [new("winner", top: 1)], Groups = [new("country")] });
Print("define", board.Created, board.Score.Max);

var end = DateTimeOffset.Parse("2026-11-30T13:58:00+01:00");
Print("write", Must(await Game.AddPoints(entries, "points", "match-77", end)).Entries[0].Score["all"]);
Print("retry", Must(await Game.AddPoints(entries, "points", "match-77", end)).Entries[0].Duplicate);

Must(await services.GetRequiredService<IProfilesApi>().SetProfileAsync("b/ö b", new("Bob")));
var batch = await Write("points", new EntryBatch([
    new("b/ö b") { Add = 50, At = 1796043540000, Groups = new() { ["country"] = "MX" } },
    new("cy") { Add = 3_000_000_000 },
]));
Print("batch", batch.Entries[1] is null, batch.Refused[0].Index, batch.Refused[0].Code);

var bob = await Rank("points", "b/ö b", batch);
Print("rank", bob.Rank, bob.Score, bob.ReachedAt, bob.Band, bob.Profile.Name);
var page = Must(await ranks.ShowPageAsync("points", limit: 1, after: batch.Position));
page = Must(await ranks.ShowPageAsync("points", limit: 1, cursor: page.Next));
Print("page", page.Entries[0].Member, page.Entries[0].ReachedAt, page.Next is null);
var group = Must(await ranks.ListGroupsAsync("points", "country", after: batch.Position)).Groups[0];
Print("groups", group.Group, group.Size);

var error = await ranks.ShowRankAsync("points", "nobody");
var problem = error.NotFound();
Print("error", (int)error.StatusCode, problem.Code, problem.Definite, problem.Total);

var counters = services.GetRequiredService<ICountersApi>();
Must(await counters.AddToCounterAsync("visits", new(3_000_000_000)));
Must(await counters.AddToCountersAsync(new() { ["visits"] = 3_000_000_000 }));
Print("counter", Must(await counters.ReadCounterAsync("visits")).Value);

var explained = Must(await ranks.ExplainScoreAsync("points", "ann"));
Print("explain", explained.Score, explained.Keys[0].Key, explained.Tie.EpochMs);

await Define("laps", new(Rule.Best, decimals: 3));
board = Must(await boards.UpdateBoardAsync("laps", new() { Score = new() { ["max"] = 99.5 } }));
var lap = await Rank("laps", "ann", await Write("laps", new Entry("ann") { Score = 61.234 }));
Print("decimals", lap.Score, board.Score.Max);

await Define("league", new(Rule.Sum) { Columns = [new("points", 0, 99), new("goals", 0, 99)] });
var match = await Write("league", new Entry("ajax") { Add = new { points = 3, goals = 4 } });
var columns = (JsonElement)(await Rank("league", "ajax", match)).Score;
Print("columns", columns.GetProperty("points"), columns.GetProperty("goals"));

var reads = Must(await ranks.ReadRanksAsync(new([
    new("xp"),
    new("xp", member: "ann"),
    new("xp") { Members = ["ann", "eli"] },
    new("xp", member: "ann", group: "country"),
    new("xp", member: "ann", group: "league", neighbors: 9),
    new("xp", member: "ann", window: "previous:week", final: true),
    new("xp", member: "nobody"),
]), profiles: true)).Reads;
Print("top", reads[0].Entries[0].Profile.Name, reads[0].Entries[0].Score, reads[0].Entries[0].Band);
Print("own", reads[1].Rank, reads[1].Total, reads[1].Score);
Print("friends", reads[2].Entries[0].Member, reads[2].Missing[0]);
Print("country", reads[3].Group, reads[3].Rank);
Print("division", reads[4].Band, reads[4].Neighbors[0].Member);
Print("reward", reads[5].Window, reads[5].Band, reads[5].Groups["league"].Total);
Print("missing", reads[6].Code);

var finals = services.GetRequiredService<IFinalsApi>();
var week = Must(await finals.ListFinalsAsync(board: "xp")).Finals[0].Window;
var standings = Must(await finals.ShowFinalAsync("xp", week));
var lookup = Must(await finals.ShowFinalMemberAsync("xp", week, "bob"));
Print("final", week, standings.Entries[0].Member, lookup.Rank, lookup.Band);
Print("ring", Must(await services.GetRequiredService<IRingApi>().ShowRingAsync()).Members[0].Name);

static class Game
{
    class FixedToken(string token) : TokenProvider<BearerToken>
    {
        readonly BearerToken bearer = new(token);
        protected override ValueTask<BearerToken> GetAsync(string header, CancellationToken cancellation) => new(bearer);
    }

    public static ServiceProvider Connect(string url, string token)
    {
        var services = new ServiceCollection();
        services.AddSingleton<TokenProvider<BearerToken>>(new FixedToken(token));
        services.AddApi(api => api.AddApiHttpClients(http =>
        {
            http.BaseAddress = new Uri(url);
            http.Timeout = TimeSpan.FromSeconds(10);
        }));
        return services.BuildServiceProvider();
    }

    public static Task<IWriteEntriesApiResponse> AddPoints(IEntriesApi entries, string board, string match, DateTimeOffset end) =>
        entries.WriteEntriesAsync(board, new Entry("ann", add: new(30), key: match, at: new(end)));
}
