// Calls an agent through the generated Go client. test_generated_clients.py checks the output.
package main

import (
	"context"
	"fmt"
	"log"
	"net/http"
	"os"
	"strconv"
	"time"

	tr "game/tallyring"
)

func must[T any](result *T, _ *http.Response, err error) *T {
	if err != nil {
		log.Fatal(err)
	}
	return result
}

func number(score any) string { return strconv.FormatFloat(score.(float64), 'f', -1, 64) }

func main() {
	config := tr.NewConfiguration()
	config.Servers = tr.ServerConfigurations{{URL: os.Args[1]}}
	api := tr.NewAPIClient(config)
	ctx := context.WithValue(context.Background(), tr.ContextAccessToken, os.Args[2])
	define := func(board string, definition tr.Definition) *tr.BoardAnswer {
		return must(api.BoardsAPI.DefineBoard(ctx, board).Definition(definition).Execute())
	}
	write := func(board string, body any) *tr.WriteAnswer {
		return must(api.EntriesAPI.WriteEntries(ctx, board).Body(body).Partial(true).Execute())
	}
	rank := func(board, member string, after *tr.WriteAnswer) *tr.MemberAnswer {
		return must(api.RanksAPI.ShowRank(ctx, board, member).After(after.Position).Profiles(true).Execute())
	}

	winner := tr.Band{Name: "winner"}
	winner.SetTop(1)
	board := define("points", tr.Definition{Rule: "sum", Bands: []tr.Band{winner}, Groups: []tr.Grouping{{Name: "country"}}})
	fmt.Println("define", board.GetCreated(), number(board.Score.Max))

	entry := tr.Entry{Member: "ann", Add: 30, At: time.Date(2026, 11, 30, 13, 58, 0, 0, time.FixedZone("", 3600))}
	entry.SetKey("match-77")
	fmt.Println("write", number(write("points", entry).Entries[0].Score["all"]))
	fmt.Println("retry", write("points", entry).Entries[0].GetDuplicate())

	must(api.ProfilesAPI.SetProfile(ctx, "b/ö b").ProfileContent(tr.ProfileContent{Name: "Bob"}).Execute())
	batch := write("points", tr.EntryBatch{Entries: []tr.Entry{
		{Member: "b/ö b", Add: 50, At: 1796043540000, Groups: map[string]*string{"country": tr.PtrString("MX")}},
		{Member: "cy", Add: 3_000_000_000},
	}})
	fmt.Println("batch", batch.Entries[1] == nil, batch.Refused[0].Index, batch.Refused[0].Code)

	bob := rank("points", "b/ö b", batch)
	fmt.Println("rank", bob.Rank, number(bob.Score), bob.GetReachedAt(), bob.GetBand(), bob.GetProfile().Name)
	page := must(api.RanksAPI.ShowPage(ctx, "points").Limit(1).After(batch.Position).Execute())
	page = must(api.RanksAPI.ShowPage(ctx, "points").Limit(1).Cursor(page.GetNext()).Execute())
	fmt.Println("page", page.Entries[0].Member, page.Entries[0].GetReachedAt(), page.Next.Get() == nil)
	group := must(api.RanksAPI.ListGroups(ctx, "points", "country").After(batch.Position).Execute()).Groups[0]
	fmt.Println("groups", group.Group, group.Size)

	_, response, err := api.RanksAPI.ShowRank(ctx, "points", "nobody").Execute()
	problem := err.(*tr.GenericOpenAPIError).Model().(tr.Problem)
	fmt.Println("error", response.StatusCode, problem.Code, problem.Definite, problem.GetTotal())

	must(api.CountersAPI.AddToCounter(ctx, "visits").CounterAdd(tr.CounterAdd{By: 3_000_000_000}).Execute())
	must(api.CountersAPI.AddToCounters(ctx).RequestBody(map[string]int64{"visits": 3_000_000_000}).Execute())
	fmt.Println("counter", must(api.CountersAPI.ReadCounter(ctx, "visits").Execute()).Value)

	explained := must(api.RanksAPI.ExplainScore(ctx, "points", "ann").Execute())
	fmt.Println("explain", number(explained.Score), explained.Keys[0].Key, explained.GetTie().EpochMs)

	laps := tr.Definition{Rule: "best"}
	laps.SetDecimals(3)
	define("laps", laps)
	patch := tr.DefinitionPatch{Score: map[string]*float64{"max": tr.PtrFloat64(99.5)}}
	board = must(api.BoardsAPI.UpdateBoard(ctx, "laps").DefinitionPatch(patch).Execute())
	lap := rank("laps", "ann", write("laps", tr.Entry{Member: "ann", Score: 61.234}))
	fmt.Println("decimals", number(lap.Score), number(board.Score.Max))

	define("league", tr.Definition{Rule: "sum", Columns: []tr.Column{{Name: "points", Max: 99}, {Name: "goals", Max: 99}}})
	match := write("league", tr.Entry{Member: "ajax", Add: map[string]int{"points": 3, "goals": 4}})
	columns := rank("league", "ajax", match).Score.(map[string]any)
	fmt.Println("columns", number(columns["points"]), number(columns["goals"]))

	own := tr.Read{Board: "xp"}
	own.SetMember("ann")
	country, division, reward, missing := own, own, own, own
	country.SetGroup("country")
	division.SetGroup("league")
	division.SetNeighbors(9)
	reward.SetWindow("previous:week")
	reward.SetFinal(true)
	missing.SetMember("nobody")
	friends := tr.Read{Board: "xp", Members: []string{"ann", "eli"}}
	request := tr.ReadsRequest{Reads: []tr.Read{{Board: "xp"}, own, friends, country, division, reward, missing}}
	reads := must(api.RanksAPI.ReadRanks(ctx).ReadsRequest(request).Profiles(true).Execute()).Reads
	fmt.Println("top", reads[0].Entries[0].GetProfile().Name, number(reads[0].Entries[0].Score), reads[0].Entries[0].GetBand())
	fmt.Println("own", reads[1].GetRank(), reads[1].GetTotal(), number(reads[1].Score))
	fmt.Println("friends", reads[2].Entries[0].Member, reads[2].Missing[0])
	fmt.Println("country", reads[3].GetGroup(), reads[3].GetRank())
	fmt.Println("division", reads[4].GetBand(), reads[4].Neighbors[0].Member)
	fmt.Println("reward", reads[5].GetWindow(), reads[5].GetBand(), *reads[5].Groups["league"].Total)
	fmt.Println("missing", reads[6].GetCode())

	final := must(api.FinalsAPI.ListFinals(ctx).Board("xp").Execute()).Finals[0]
	standings := must(api.FinalsAPI.ShowFinal(ctx, "xp", final.Window).Execute())
	lookup := must(api.FinalsAPI.ShowFinalMember(ctx, "xp", final.Window, "bob").Execute())
	fmt.Println("final", final.Window, standings.Entries[0].GetMember(), lookup.Rank, lookup.GetBand())
	fmt.Println("ring", must(api.RingAPI.ShowRing(ctx).Execute()).Members[0].Name)
}
