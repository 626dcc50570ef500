// Calls an agent through the generated Java client. test_generated_clients.py checks the output.
import java.time.Duration;
import java.time.OffsetDateTime;
import java.util.*;
import java.util.stream.*;
import tallyring.*;
import tallyring.api.*;
import tallyring.model.*;

class Check {
  static ApiClient client;

  static ApiClient connect(String url, String token) {
    var client = new ApiClient().setReadTimeout(Duration.ofSeconds(10));
    client.updateBaseUri(url);
    return client.setRequestInterceptor(request -> request.header("Authorization", "Bearer " + token));
  }

  static WriteAnswer addPoints(ApiClient client, String board, String match, OffsetDateTime end) throws ApiException {
    var entry = new Entry().member("ann").add(30).key(match).at(end);
    var request = EntriesApi.APIWriteEntriesRequest.newBuilder().board(board).body(entry).build();
    return new EntriesApi(client).writeEntries(request);
  }

  static void print(Object... values) {
    System.out.println(Stream.of(values).map(String::valueOf).collect(Collectors.joining(" ")));
  }

  static BoardAnswer define(String board, Definition definition) throws ApiException {
    return new BoardsApi(client).defineBoard(
        BoardsApi.APIDefineBoardRequest.newBuilder().board(board).definition(definition).build());
  }

  static WriteAnswer write(String board, Object body) throws ApiException {
    return new EntriesApi(client).writeEntries(
        EntriesApi.APIWriteEntriesRequest.newBuilder().board(board).body(body).partial(true).build());
  }

  static MemberAnswer rank(String board, String member, WriteAnswer after) throws ApiException {
    return new RanksApi(client).showRank(RanksApi.APIShowRankRequest.newBuilder()
        .board(board).member(member).after(after.getPosition()).profiles(true).build());
  }

  static Read own() {
    return new Read().board("xp").member("ann");
  }

  public static void main(String[] args) throws Exception {
    client = connect(args[0], args[1]);
    var ranks = new RanksApi(client);

    var board = define("points", new Definition().rule(Rule.SUM)
        .addBandsItem(new Band().name("winner").top(1.0)).addGroupsItem(new Grouping().name("country")));
    print("define", board.getCreated(), board.getScore().getMax());

    var end = OffsetDateTime.parse("2026-11-30T13:58:00+01:00");
    print("write", addPoints(client, "points", "match-77", end).getEntries().get(0).getScore().get("all"));
    print("retry", addPoints(client, "points", "match-77", end).getEntries().get(0).getDuplicate());

    new ProfilesApi(client).setProfile("b/ö b", new ProfileContent().name("Bob"));
    var batch = write("points", new EntryBatch()
        .addEntriesItem(new Entry().member("b/ö b").add(50).at(1796043540000L).putGroupsItem("country", "MX"))
        .addEntriesItem(new Entry().member("cy").add(3_000_000_000L)));
    var refused = batch.getRefused().get(0);
    print("batch", batch.getEntries().get(1) == null, refused.getIndex(), refused.getCode());

    var bob = rank("points", "b/ö b", batch);
    print("rank", bob.getRank(), bob.getScore(), bob.getReachedAt(), bob.getBand(), bob.getProfile().getName());
    var paging = RanksApi.APIShowPageRequest.newBuilder().board("points").limit(1L).after(batch.getPosition());
    var page = ranks.showPage(paging.build());
    page = ranks.showPage(paging.cursor(page.getNext()).build());
    print("page", page.getEntries().get(0).getMember(), page.getEntries().get(0).getReachedAt(), page.getNext() == null);
    var group = ranks.listGroups(RanksApi.APIListGroupsRequest.newBuilder()
        .board("points").grouping("country").after(batch.getPosition()).build()).getGroups().get(0);
    print("groups", group.getGroup(), group.getSize());

    try {
      rank("points", "nobody", batch);
    } catch (ApiException error) {
      var problem = client.getObjectMapper().readValue(error.getResponseBody(), Problem.class);
      print("error", error.getCode(), problem.getCode(), problem.getDefinite(), problem.getTotal());
    }

    var counters = new CountersApi(client);
    counters.addToCounter("visits", new CounterAdd().by(3_000_000_000L), null, null);
    counters.addToCounters(Map.of("visits", 3_000_000_000L), null, null);
    print("counter", counters.readCounter("visits", null, null).getValue());

    var explained = ranks.explainScore("points", "ann", null, null);
    print("explain", explained.getScore(), explained.getKeys().get(0).getKey(), explained.getTie().getEpochMs());

    define("laps", new Definition().rule(Rule.BEST).decimals(3L));
    board = new BoardsApi(client).updateBoard(BoardsApi.APIUpdateBoardRequest.newBuilder()
        .board("laps").definitionPatch(new DefinitionPatch().putScoreItem("max", 99.5)).build());
    var lap = rank("laps", "ann", write("laps", new Entry().member("ann").score(61.234)));
    print("decimals", lap.getScore(), board.getScore().getMax());

    define("league", new Definition().rule(Rule.SUM)
        .addColumnsItem(new Column().name("points").min(0.0).max(99.0))
        .addColumnsItem(new Column().name("goals").min(0.0).max(99.0)));
    var match = write("league", new Entry().member("ajax").add(Map.of("points", 3, "goals", 4)));
    var columns = (Map<?, ?>) rank("league", "ajax", match).getScore();
    print("columns", columns.get("points"), columns.get("goals"));

    var reads = ranks.readRanks(new ReadsRequest().reads(List.of(
        new Read().board("xp"), own(), new Read().board("xp").members(List.of("ann", "eli")),
        own().group("country"), own().group("league").neighbors(9L),
        own().window("previous:week")._final(true), own().member("nobody"))), null, true).getReads();
    var leader = reads.get(0).getEntries().get(0);
    print("top", leader.getProfile().getName(), leader.getScore(), leader.getBand());
    print("own", reads.get(1).getRank(), reads.get(1).getTotal(), reads.get(1).getScore());
    print("friends", reads.get(2).getEntries().get(0).getMember(), reads.get(2).getMissing().get(0));
    print("country", reads.get(3).getGroup(), reads.get(3).getRank());
    print("division", reads.get(4).getBand(), reads.get(4).getNeighbors().get(0).getMember());
    print("reward", reads.get(5).getWindow(), reads.get(5).getBand(), reads.get(5).getGroups().get("league").getTotal());
    print("missing", reads.get(6).getCode());

    var finals = new FinalsApi(client);
    var week = finals.listFinals(FinalsApi.APIListFinalsRequest.newBuilder().board("xp").build()).getFinals().get(0).getWindow();
    var standings = finals.showFinal(FinalsApi.APIShowFinalRequest.newBuilder().board("xp").window(week).build());
    var lookup = finals.showFinalMember(
        FinalsApi.APIShowFinalMemberRequest.newBuilder().board("xp").window(week).member("bob").build());
    print("final", week, standings.getEntries().get(0).getMember(), lookup.getRank(), lookup.getBand());
    print("ring", new RingApi(client).showRing(RingApi.APIShowRingRequest.newBuilder().build()).getMembers().get(0).getName());
  }
}
