// A Tallyring client for game servers, and a small program that uses it: go run main.go
package main

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

// A Result counts once however often it is submitted, provided that no field changes.
type Result struct {
	Member string    `json:"member"`
	Points float64   `json:"add"` // exact for every integer that an agent accepts
	Key    string    `json:"key"` // for example, the match ID
	At     time.Time `json:"at"`  // when the match ended
}

type Receipt struct {
	Position  string   // pass it as after to read this write
	Duplicate bool     // an earlier attempt counted
	Late      []string // closed windows in which the result did not count
}

type Row struct {
	Rank   int64
	Member string
	Score  float64
}

type Ranks struct {
	Rows        []Row
	Total       int64
	Stale       bool // no region had current ranks
	MissedAfter bool // the write may be missing: discard its position
}

// A RejectedError means that repeating the request will not help. Branch on Code.
type RejectedError struct{ Code, Detail string }

func (e *RejectedError) Error() string { return "rejected " + e.Code + ": " + e.Detail }

// ErrUnavailable means that the outcome is unknown. Store the Result, and submit it again later.
var ErrUnavailable = errors.New("unavailable")

// connectionsPerRegion limits the attempts in flight. Further calls wait for a place.
const connectionsPerRegion = 64

// A Client is safe for concurrent use. Share one, so that all calls skip a failed region.
type Client struct {
	regions  []string
	token    string
	timeout  time.Duration
	http     *http.Client
	places   map[string]chan struct{} // by region URL; holds one item per attempt in flight
	failedAt sync.Map                 // region URL to time.Time
}

// NewClient takes the regions' URLs, nearest first. The token and caFile may be empty.
// The timeout limits one attempt, and must exceed the agents' api.after_wait_s (2 s).
func NewClient(regions []string, token, caFile string, timeout time.Duration) (*Client, error) {
	places := map[string]chan struct{}{}
	for _, region := range regions {
		if !strings.HasPrefix(region, "http://") && !strings.HasPrefix(region, "https://") {
			return nil, fmt.Errorf("%s must start with http:// or https://", region)
		}
		if !isValidURL(region) {
			return nil, fmt.Errorf("%s is not a valid URL", region)
		}
		places[region] = make(chan struct{}, connectionsPerRegion)
	}
	config := &tls.Config{}
	if caFile != "" {
		pem, err := os.ReadFile(caFile)
		if err != nil {
			return nil, err
		}
		config.RootCAs = x509.NewCertPool()
		if !config.RootCAs.AppendCertsFromPEM(pem) {
			return nil, fmt.Errorf("%s contains no certificate", caFile)
		}
	}
	return &Client{regions: slices.Clone(regions), token: token, timeout: timeout, places: places, http: &http.Client{
		Transport: &http.Transport{
			DialContext: (&net.Dialer{Timeout: timeout}).DialContext, TLSClientConfig: config, TLSHandshakeTimeout: timeout,
			MaxConnsPerHost: connectionsPerRegion, MaxIdleConnsPerHost: connectionsPerRegion, IdleConnTimeout: time.Minute,
		},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}}, nil
}

func isValidURL(text string) bool {
	parsed, err := url.Parse(text)
	if err != nil || parsed.Hostname() == "" {
		return false
	}
	_, err = strconv.ParseUint(cmp.Or(parsed.Port(), "0"), 10, 16)
	return err == nil
}

// Submit returns once a region has stored the result.
func (c *Client) Submit(ctx context.Context, board string, result Result) (Receipt, error) {
	body, err := json.Marshal(result)
	if err != nil {
		return Receipt{}, err
	}
	r, err := c.call(ctx, http.MethodPost, entriesPath(board), nil, body)
	if err != nil {
		return Receipt{}, err
	}
	var receipts []Receipt
	if json.Unmarshal(r.Entries, &receipts) != nil || len(receipts) != 1 {
		return Receipt{}, fmt.Errorf("%w: unexpected entries %s", ErrUnavailable, r.Entries)
	}
	receipts[0].Position = r.Position
	return receipts[0], nil
}

// Page reads consecutive ranks. after is a Receipt's Position, or empty.
func (c *Client) Page(ctx context.Context, board string, offset, limit int, after string) (Ranks, error) {
	return c.read(ctx, entriesPath(board), url.Values{"offset": {strconv.Itoa(offset)}, "limit": {strconv.Itoa(limit)}}, after)
}

// Rank returns the member's row, or no row if the member is not ranked.
func (c *Client) Rank(ctx context.Context, board, member, after string) (Ranks, error) {
	if member == "" || member == "." || member == ".." { // these would address another route
		return Ranks{}, &RejectedError{"malformed", "invalid member name"}
	}
	return c.read(ctx, entriesPath(board)+"/"+url.PathEscape(member), url.Values{}, after)
}

func entriesPath(board string) string { return "/v1/boards/" + url.PathEscape(board) + "/entries" }

func (c *Client) read(ctx context.Context, path string, query url.Values, after string) (Ranks, error) {
	if after != "" {
		query.Set("after", after)
	}
	r, err := c.call(ctx, http.MethodGet, path, query, nil)
	if err != nil {
		return Ranks{}, err
	}
	ranks := Ranks{Total: r.Total, Stale: r.stale, MissedAfter: query.Get("after") != after}
	if r.Rank > 0 {
		ranks.Rows = []Row{r.Row}
	} else if r.Entries != nil {
		err = json.Unmarshal(r.Entries, &ranks.Rows)
	}
	return ranks, err
}

// A reply has the fields of a write, a page, a rank or a problem document.
type reply struct {
	Row
	Entries                json.RawMessage // receipts or rows
	Position, Code, Detail string
	Total                  int64
	Definite               bool // this attempt stored nothing

	status     int // 0 without a complete response
	ok, stale  bool
	retryAfter time.Duration
}

// call tries the regions in rounds until the deadline. It deletes after from query if a round fails.
func (c *Client) call(ctx context.Context, method, path string, query url.Values, body []byte) (reply, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Duration(len(c.regions)+3)*c.timeout)
	defer cancel()
	deadline, _ := ctx.Deadline()
	hasWaited := false
	send := func(region string, timeout time.Duration) reply {
		if err := ctx.Err(); err != nil {
			return reply{Detail: err.Error()}
		}
		select {
		case c.places[region] <- struct{}{}:
		default:
			hasWaited = true
			if !c.waitForPlace(ctx, region, time.Until(deadline)/2) { // leaves time for the attempt
				return reply{Detail: "not sent: too many concurrent calls", Definite: true}
			}
		}
		defer func() { <-c.places[region] }()
		if !slices.Contains(c.usableRegions(), region) {
			return reply{Detail: "not sent: another call has failed there", Definite: true}
		}
		r := c.attempt(ctx, method, strings.TrimRight(region, "/")+path+"?"+query.Encode(), body, timeout)
		// A cancellation says nothing about the region, nor does a deadline that was partly spent waiting.
		wasCutShort := ctx.Err() == context.Canceled || (hasWaited && time.Until(deadline) <= 0)
		if r.ok {
			c.failedAt.Delete(region)
		} else if r.regionFailed() && !wasCutShort {
			c.failedAt.Store(region, time.Now())
		}
		return r
	}
	var failures []string
	maybeStored := false
rounds:
	for {
		regions, pause := c.usableRegions(), time.Duration(0)
		for i, region := range regions {
			r := send(region, c.timeout)
			if r.stale && (r.ok || r.status == 404) {
				for _, other := range regions[i+1:] {
					if current := send(other, c.timeout/2); current.ok && !current.stale {
						return current, nil
					}
				}
			}
			if r.ok {
				return r, nil
			}
			if failure := region + ": " + strings.TrimSpace(r.Code+" "+r.Detail); !slices.Contains(failures, failure) {
				failures = append(failures, failure)
			}
			if r.Code == "too_stale" && query.Has("after") {
				continue
			}
			pause = max(pause, r.retryAfter, time.Second)
			if r.status == 429 {
				break // a failover would bypass the member's rate limit
			}
			if !r.regionFailed() {
				if maybeStored {
					break rounds // this rejection says nothing about the earlier attempt
				}
				return reply{}, &RejectedError{r.Code, r.Detail}
			}
			maybeStored = maybeStored || (body != nil && !r.Definite)
		}
		query.Del("after") // the write may never arrive
		if time.Until(deadline) <= pause {
			break
		}
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			break rounds
		}
	}
	return reply{}, fmt.Errorf("%w: %s", ErrUnavailable, strings.Join(failures, "; "))
}

func (c *Client) waitForPlace(ctx context.Context, region string, limit time.Duration) bool {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	select {
	case c.places[region] <- struct{}{}:
		return true
	case <-ctx.Done():
		return false
	}
}

// regionFailed includes errors without a code, which come from the network or a proxy.
func (r reply) regionFailed() bool {
	return r.status != 429 && r.Code != "too_stale" &&
		(r.status >= 500 || slices.Contains([]string{"", "leaving", "removed", "fork"}, r.Code))
}

// usableRegions omits those that failed recently, unless all did.
func (c *Client) usableRegions() []string {
	healthy := slices.DeleteFunc(slices.Clone(c.regions), func(region string) bool {
		at, failed := c.failedAt.Load(region)
		return failed && time.Since(at.(time.Time)) < 2*c.timeout
	})
	if len(healthy) == 0 {
		return c.regions
	}
	return healthy
}

func (c *Client) attempt(ctx context.Context, method, target string, body []byte, timeout time.Duration) reply {
	ctx, cancel := context.WithTimeout(ctx, timeout) // also covers the response body
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, method, target, bytes.NewReader(body))
	if err != nil {
		return reply{Detail: err.Error()}
	}
	request.Header.Set("Content-Type", "application/json")
	if c.token != "" {
		request.Header.Set("Authorization", "Bearer "+c.token)
	}
	response, err := c.http.Do(request)
	if err != nil {
		return reply{Detail: err.Error()}
	}
	defer response.Body.Close()
	content, err := io.ReadAll(response.Body)
	if err != nil {
		return reply{Detail: err.Error()}
	}
	r := reply{status: response.StatusCode, Detail: "unexpected response with status " + response.Status}
	if json.Unmarshal(content, &r) == nil {
		r.ok = (r.status == 200 && (r.Entries != nil || r.Rank > 0)) || r.Code == "not_ranked"
	}
	r.stale = body == nil && response.Header.Get("Tallyring-Stale") == "true"
	seconds, _ := strconv.Atoi(response.Header.Get("Retry-After"))
	r.retryAfter = time.Duration(seconds) * time.Second
	return r
}

// Replace the rest of this file with your game server.

const usage = `usage: go run main.go BOARD URL...
Input lines: add POINTS KEY TIME MEMBER | page OFFSET | rank MEMBER
Environment: TALLYRING_TOKEN, TALLYRING_CA_FILE, TIMEOUT_S`

func main() {
	log.SetFlags(0)
	timeout, err := time.ParseDuration(cmp.Or(os.Getenv("TIMEOUT_S"), "3") + "s")
	if err != nil || len(os.Args) < 3 {
		log.Fatal(usage)
	}
	client, err := NewClient(os.Args[2:], os.Getenv("TALLYRING_TOKEN"), os.Getenv("TALLYRING_CA_FILE"), timeout)
	if err != nil {
		log.Fatal(err)
	}
	position, exitCode := "", 0 // a game server keeps one position per player
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		if err := run(context.Background(), client, os.Args[1], lines.Text(), &position); err != nil {
			log.Print(err)
			exitCode = 1
		}
	}
	os.Exit(exitCode)
}

func run(ctx context.Context, client *Client, board, line string, position *string) (err error) {
	var ranks Ranks
	command, argument, _ := strings.Cut(line, " ")
	switch fields := strings.SplitN(argument, " ", 4); {
	case command == "add" && len(fields) == 4:
		points, pointsErr := strconv.ParseFloat(fields[0], 64)
		at, atErr := time.Parse(time.RFC3339, fields[2])
		if pointsErr != nil || atErr != nil {
			return errors.New(usage)
		}
		receipt, err := client.Submit(ctx, board, Result{Member: fields[3], Points: points, Key: fields[1], At: at})
		if err == nil {
			*position = receipt.Position
			fmt.Printf("stored duplicate=%t late=[%s]\n", receipt.Duplicate, strings.Join(receipt.Late, ", "))
		}
		return err
	case command == "page":
		offset, offsetErr := strconv.Atoi(argument)
		if offsetErr != nil {
			return errors.New(usage)
		}
		ranks, err = client.Page(ctx, board, offset, 10, *position)
	case command == "rank":
		ranks, err = client.Rank(ctx, board, argument, *position)
	default:
		return errors.New(usage)
	}
	if err != nil {
		return err
	}
	if ranks.MissedAfter {
		*position = ""
	}
	for _, row := range ranks.Rows {
		fmt.Printf("  %d. %s %s\n", row.Rank, row.Member, strconv.FormatFloat(row.Score, 'f', -1, 64))
	}
	fmt.Printf("total=%d stale=%t missed_after=%t\n", ranks.Total, ranks.Stale, ranks.MissedAfter)
	return nil
}
