package main

import (
	"bufio"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/peercache/peercache/examples/postgres/shop"
)

// The data of a rollout.
const (
	categories = 10
	pages      = 5 // of each category
	perPage    = 20
	products   = categories * pages * perPage
	orders     = 100
	cached     = categories*pages + products + orders
)

// A rollout replaces real processes of the shop one by one, while a customer, a job and plain SQL change rows.
// Only the keys of those rows are loaded again, and no process serves an old value.
func TestRolloutKeepsTheCaches(t *testing.T) {
	s := newServer(t)
	// If the machine stalls a process, its peers rightly load keys again, or clear the caches. So a rollout that
	// has cost too much is repeated if its processes have counted a stall. A fault fails all attempts.
	for range 5 {
		cost, changed := rollOut(t, s)
		t.Logf("with %d keys cached and %d removed, the rollout cost %+v", cached, changed, cost)
		if cost.Clears == 0 && cost.Loads <= changed+cached/20 {
			return
		}
		if cost.Stalls == 0 {
			break
		}
	}
	t.Error("want no Clear, and hardly more loads than keys were removed")
}

// rollOut returns what a rollout has cost, and how many cached keys its changes have removed at most.
func rollOut(t *testing.T, s *server) (cost counts, changed int64) {
	t.Helper()
	ctx := t.Context()
	config, err := pgxpool.ParseConfig(s.dsn())
	must(t, err)
	db, err := createSchema(ctx, config)
	must(t, err)
	defer func() { must(t, db.close(ctx)) }()
	_, err = db.pool.Exec(ctx, fmt.Sprintf(`TRUNCATE products;
INSERT INTO products SELECT n, n %% %d, 'product', 1000 + n, 100 FROM generate_series(1, %d) n;
INSERT INTO orders (product, quantity, cents) SELECT n, 1, 1000 FROM generate_series(1, %d) n`, categories, products, orders))
	must(t, err)

	r := &rollout{t: t, db: db, setUp: setUp{DSN: s.dsn(), Schema: db.name, Secret: rand.Text()}}
	defer r.stopAll()
	for range nodes {
		r.start()
	}
	r.await("the first follower has cleared the caches", func() bool { return r.total().Clears >= 3 })
	r.checkAll()
	before := r.total()
	t.Logf("filling the caches cost %+v", before)

	// All changes are in the category 0. Each may drop its pages twice: by the program, and by the follower.
	const perChange = 2 * (1 + pages)
	change := func(i int) {
		_, err := db.pool.Exec(ctx, "UPDATE products SET stock = stock + 1 WHERE id = $1", categories*(1+i))
		must(t, err)
		changed += perChange
	}
	for i := range nodes {
		added := r.start()
		_, err := (&instance{url: added.URL}).request(ctx, http.MethodPost, fmt.Sprintf("/orders?product=%d&quantity=1", categories))
		must(t, err)
		// This lowers the price of the category's most expensive product.
		sale := shop.RunSale(ctx, shop.Postgres{Pool: db.pool}, []string{added.URL}, shop.NodeOptions([]byte(r.setUp.Secret), testLog(t)), "0", int64(1000+products-1-i))
		if sale != nil {
			t.Log("the job has failed, which a stall may cause:", sale) // the follower makes up for it
		}
		changed += 2 * perChange

		change(2 * i)
		old := r.running[0]
		must(t, old.stdin.Close())
		change(2*i + 1) // during the handover
		r.awaitEnd(old)
		r.checkAll()
	}
	return r.total().plus(before, -1), changed
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// A rollout has the processes of a shop.
type rollout struct {
	t       *testing.T
	db      *schema
	setUp   setUp
	running []*process // the oldest first
	ended   counts     // of the others
}

// A process is a child that runs [serve].
type process struct {
	report // the latest

	cmd     *exec.Cmd
	stdin   io.WriteCloser
	reports *json.Decoder
}

// start starts a process, and waits until it is ready.
func (r *rollout) start() *process {
	r.t.Helper()
	s := r.setUp
	for _, p := range r.running {
		s.Seeds = append(s.Seeds, p.Gossip)
	}
	text, err := json.Marshal(s)
	must(r.t, err)
	p := &process{cmd: exec.CommandContext(r.t.Context(), os.Args[0])}
	p.cmd.Env, p.cmd.Stderr = append(os.Environ(), setUpVariable+"="+string(text)), r.t.Output()
	p.stdin, err = p.cmd.StdinPipe()
	must(r.t, err)
	stdout, err := p.cmd.StdoutPipe()
	must(r.t, err)
	must(r.t, p.cmd.Start())
	p.reports, r.running = json.NewDecoder(stdout), append(r.running, p)
	r.await("the processes know each other", func() bool {
		r.total()
		return !slices.ContainsFunc(r.running, func(p *process) bool { return p.Peers != len(r.running) })
	})
	return p
}

// total asks the processes for their reports, and returns the counts of all that have ever run.
func (r *rollout) total() counts {
	r.t.Helper()
	sum := r.ended
	for _, p := range r.running {
		_, err := fmt.Fprintln(p.stdin)
		must(r.t, errors.Join(err, p.reports.Decode(&p.report)))
		sum = sum.plus(p.Counts, 1)
	}
	return sum
}

// awaitEnd waits for a process whose standard input is closed.
func (r *rollout) awaitEnd(p *process) {
	r.t.Helper()
	if err := errors.Join(p.reports.Decode(&p.report), p.cmd.Wait()); err != nil {
		r.t.Error("a process has failed:", err)
	}
	r.ended = r.ended.plus(p.Counts, 1)
	r.running = slices.DeleteFunc(r.running, func(other *process) bool { return other == p })
}

func (r *rollout) stopAll() {
	for _, p := range r.running {
		_ = p.cmd.Process.Kill() // no process stays that it could hand anything to
		_ = p.cmd.Wait()
	}
}

// checkAll requests every page and order from every process, until it answers as a shop with empty caches does.
func (r *rollout) checkAll() {
	r.t.Helper()
	var paths []string
	for i := range categories * pages {
		paths = append(paths, fmt.Sprintf("/categories/%d?page=%d", i/pages, i%pages))
	}
	for id := range orders {
		paths = append(paths, fmt.Sprintf("/orders/%d", 1+id))
	}
	fresh := httptest.NewServer(shop.New(shop.Postgres{Pool: r.db.pool}, nil, testLog(r.t)).Handler())
	defer fresh.Close()
	for _, path := range paths {
		want, err := (&instance{url: fresh.URL}).request(r.t.Context(), http.MethodGet, path)
		must(r.t, err)
		for _, p := range r.running {
			r.await(p.URL+path+" has no old value", func() bool {
				got, err := (&instance{url: p.URL}).request(r.t.Context(), http.MethodGet, path)
				return err == nil && got == want
			})
		}
	}
}

func (r *rollout) await(claim string, holds func() bool) {
	r.t.Helper()
	for late := time.Now().Add(time.Minute); !holds(); <-time.After(20 * time.Millisecond) {
		if time.Now().After(late) {
			r.t.Fatalf("not true after a minute: %s", claim)
		}
	}
}

// The rest of this file is the child process.

// setUpVariable has a setUp as JSON, in the environment of a child.
const setUpVariable = "SHOP_TEST_PROCESS"

type setUp struct {
	DSN, Schema, Secret string
	Seeds               []string
}

// A report is what a child says of itself.
type report struct {
	URL, Gossip string
	Peers       int
	Counts      counts
}

type counts struct {
	Queries int64 // of the loaders
	Loads   int64 // keys
	Clears  int64 // by the follower
	Stalls  int64 // signs that the machine has stalled a process
}

// plus returns c + factor × other.
func (c counts) plus(other counts, factor int64) counts {
	return counts{c.Queries + factor*other.Queries, c.Loads + factor*other.Loads, c.Clears + factor*other.Clears, c.Stalls + factor*other.Stalls}
}

func TestMain(m *testing.M) {
	text := os.Getenv(setUpVariable)
	if text == "" {
		os.Exit(m.Run())
	}
	if err := serve(context.Background(), text); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// serve runs an instance with its follower, and warms its caches. It prints a report for each line of its
// standard input. When that ends, it stops the instance, and prints a last one.
func serve(ctx context.Context, text string) error {
	var s setUp
	if err := json.Unmarshal([]byte(text), &s); err != nil {
		return err
	}
	config, err := pgxpool.ParseConfig(s.DSN)
	if err != nil {
		return err
	}
	queries := new(queryCounter)
	config.ConnConfig.RuntimeParams["search_path"], config.ConnConfig.Tracer = s.Schema, queries
	db := &schema{name: s.Schema}
	if db.pool, err = pgxpool.NewWithConfig(ctx, config); err != nil {
		return err
	}
	defer db.pool.Close()
	log := new(lateHandovers)
	in, err := startInstance(ctx, db, *shop.NodeOptions([]byte(s.Secret), slog.New(slog.NewTextHandler(log, nil))), s.Seeds...)
	if err != nil {
		return err
	}
	in.follow(ctx)
	<-in.node.Ready()
	if err := in.shop.Warm(ctx); err != nil {
		return err
	}
	send := func() error {
		n := in.node.Stats()
		return json.NewEncoder(os.Stdout).Encode(report{in.url, in.node.GossipAddr(), len(in.node.Peers()), counts{
			Queries: queries.Load(), Loads: in.loads(), Clears: in.follower.Stats().Clears,
			Stalls: n.Timeouts + n.Pauses + n.PartialErrors + n.LeftBehind + log.Load(),
		}})
	}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		if err := send(); err != nil {
			return err
		}
	}
	return errors.Join(in.stop(ctx), send())
}

// A queryCounter counts the queries of the shop's loaders.
type queryCounter struct{ atomic.Int64 }

func (c *queryCounter) TraceQueryStart(ctx context.Context, _ *pgx.Conn, query pgx.TraceQueryStartData) context.Context {
	if strings.HasPrefix(query.SQL, "SELECT id") {
		c.Add(1)
	}
	return ctx
}

func (*queryCounter) TraceQueryEnd(context.Context, *pgx.Conn, pgx.TraceQueryEndData) {}

// lateHandovers passes a log on to standard error, and counts the handovers that have run out of time.
type lateHandovers struct{ atomic.Int64 }

func (l *lateHandovers) Write(line []byte) (int, error) {
	if strings.Contains(string(line), "the handover has not ended within") {
		l.Add(1)
	}
	return os.Stderr.Write(line)
}
