// Plots draws the pictures of docs/benchmarks.md. It reads the tables that
// hitratio, store and peers have printed, and writes speed.svg and hitratio.svg:
//
//	make bench-store bench-peers TRACES=dir > tables.md
//	go run -C bench ./plots ../docs/benchmarks < tables.md
//
// From the tables of service, alone or after the others, it writes service.svg.
// That picture has a row of charts for each table with Gets.
package main

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/peercache/peercache/bench/internal/plot"
)

func main() {
	if err := run(os.Args[1:], os.Stdin); err != nil {
		fmt.Fprintln(os.Stderr, "plots:", err)
		os.Exit(1)
	}
}

func run(args []string, in io.Reader) error {
	if len(args) != 1 || strings.HasPrefix(args[0], "-") {
		return errors.New("usage: plots DIRECTORY < TABLES")
	}
	text, err := io.ReadAll(in)
	if err != nil {
		return err
	}
	t := parse(string(text))
	grids := make(map[string]plot.Grid)
	whole := service(t)
	if len(whole.Charts) > 0 {
		grids["service.svg"] = whole
	}
	if len(whole.Charts) == 0 || t.has("A hit:") {
		grids["speed.svg"], grids["hitratio.svg"] = speed(t), hitRatio(t)
	}
	if t.err != nil {
		return t.err
	}
	for name, grid := range grids {
		var svg bytes.Buffer
		if err := grid.Write(&svg); err != nil {
			return err
		}
		if err := os.WriteFile(filepath.Join(args[0], name), svg.Bytes(), 0o666); err != nil {
			return err
		}
	}
	return nil
}

func service(t *tables) plot.Grid {
	const loads = "loads, %"
	grid := plot.Grid{Title: "A whole service, with structs of 1 KiB: shorter is better"}
	for _, x := range t.all {
		scene, ok := strings.CutPrefix(x.title, "## A service: ")
		if !ok || len(x.rows) < 2 || !slices.Contains(x.rows[0], loads) {
			continue
		}
		var names []string
		for _, row := range x.rows[2:] { // below the names of the columns and the line
			names = append(names, row[0])
		}
		chart := func(title, unit, column string, decimals int) plot.Chart {
			return plot.Chart{Title: title, Unit: unit, Bars: bars(names, decimals, func(name string) float64 { return t.numberIn(x, name, column) })}
		}
		grid.Charts = append(grid.Charts, []plot.Chart{
			chart(strings.ToUpper(scene[:1])+scene[1:], "CPU time of a request, µs", "CPU, µs", 0),
			chart("", "loads per 100 Gets", loads, 1),
			chart("", "removed values served, per million Gets", "old values per million", 0),
		})
	}
	return grid
}

func speed(t *tables) plot.Grid {
	local := func(title, table, column string, names ...string) plot.Chart {
		return plot.Chart{Title: title, Unit: "ns per operation: shorter is faster", Bars: bars(names, 0, func(name string) float64 {
			return t.number(table, name, column)
		})}
	}
	fetch := func(table string) plot.Chart {
		names := []string{"peercache", "rueidis", "go-redis", "memcached", "groupcache"}
		return plot.Chart{Title: "A fetch of " + table, Unit: "Gets per second: longer is faster", Bars: bars(names, 0, func(name string) float64 {
			return t.number(table, name, "Gets per second")
		})}
	}
	hits := []string{"peercache", "peercache-node", "otter", "otter-ttl", "ristretto", "theine", "golang-lru", "groupcache-view"}
	return plot.Grid{Title: "Speed: in one process on two cores (above), and from another process (below)", Charts: [][]plot.Chart{{
		local("A hit of 100 B", "A hit:", "100 B, GOMAXPROCS=2", hits...),
		local("A hit of a struct", "A hit of a struct", "structs, GOMAXPROCS=2", "peercache-struct", "peercache-node-struct", "otter-struct", "otter-ttl-struct"),
		local("Gets that load and evict", "100 B that load", "100 B, GOMAXPROCS=2", "peercache", "peercache-node", "otter-loader"),
	}, {
		fetch("100 B, 256 callers"), fetch("64 KiB, 4 callers"), fetch("1 MiB, 4 callers"),
	}}}
}

func hitRatio(t *tables) plot.Grid {
	names := []string{"optimum", "peercache/lru", "otter", "theine", "arc", "2q", "golang-lru", "ristretto"}
	trace := func(row, unit string) plot.Chart {
		return plot.Chart{Title: row, Unit: unit, Max: 100, Bars: bars(names, 1, func(name string) float64 {
			return t.number("Averages over the capacities", row, name)
		})}
	}
	return plot.Grid{Title: "Hit ratio in percent, averaged over the capacities of each trace", Charts: [][]plot.Chart{
		{trace("average", "of all traces"), trace("oltp", "a database server"), trace("web07", "a web site")},
		{trace("orm-busy", "an object-relational mapper"), trace("loop", "a loop larger than the cache"), trace("recency", "artificial: recent keys return")},
	}}
}

// bars returns a bar for each library, and marks those of peercache.
func bars(names []string, decimals int, value func(name string) float64) []plot.Bar {
	all := make([]plot.Bar, len(names))
	for i, name := range names {
		v := value(name)
		all[i] = plot.Bar{Name: name, Value: v, Text: format(v, decimals), Marked: strings.HasPrefix(name, "peercache")}
	}
	return all
}

// format writes a number with a comma between the thousands.
func format(v float64, decimals int) string {
	text := []byte(strconv.FormatFloat(v, 'f', decimals, 64))
	whole, _, _ := bytes.Cut(text, []byte("."))
	for i := len(whole) - 3; i > 0; i -= 3 {
		text = slices.Insert(text, i, ',')
	}
	return string(text)
}
