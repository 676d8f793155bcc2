package main

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
)

// A download is a row of the table.
type download struct {
	title   string
	size    int64
	clients int64
}

var downloads = []download{{"10 KiB", 10 << 10, 32}, {"100 MiB", 100 * mib, 4}}

// measureDownloads prints the rates of the handler and of nginx, which cache the same origin.
func measureDownloads(ctx context.Context) error {
	content := make([]byte, 100*mib)
	_, _ = rand.NewChaCha8([32]byte{}).Read(content) // never fails
	var requests atomic.Int64
	origin := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		requests.Add(1)
		size, _ := strconv.Atoi(r.URL.Path[1:]) // the name of a file is its size
		w.Header().Set("ETag", `"content"`)
		w.Header().Set("Content-Type", "application/octet-stream")
		http.ServeContent(w, r, "", time.Unix(1e9, 0), bytes.NewReader(content[:size]))
	}))
	defer origin.Close()

	handler, err := startHandler(ctx, origin.URL)
	if err != nil {
		return err
	}
	defer handler.stop()
	servers := []server{handler}
	switch nginx, err := startNginx(ctx, origin.URL); {
	case errors.Is(err, errNoNginx):
		fmt.Fprintf(os.Stdout, "NOT MEASURED: %v.\n\n", err)
	case err != nil:
		return err
	default:
		defer nginx.stop()
		servers = append(servers, nginx)
	}

	fmt.Fprintln(os.Stdout, "| warm downloads | clients | `Handler`, per second | nginx, per second | ratio | lowest, highest |\n|---|--:|--:|--:|--:|--:|")
	for _, d := range downloads {
		for _, s := range servers {
			if err := warm(ctx, s.addr, content[:d.size]); err != nil {
				return err
			}
		}
		requests.Store(0)
		rates := make([][]float64, len(servers))
		for round := range *rounds {
			for n := range servers {
				i := (round + n) % len(servers) // each is first in turn
				rate, err := d.rate(ctx, servers[i].addr)
				if err != nil {
					return err
				}
				rates[i] = append(rates[i], rate)
			}
		}
		if n := requests.Load(); n > 0 {
			return fmt.Errorf("the downloads of %s were not warm: the origin got %d requests", d.title, n)
		}
		d.print(rates)
	}
	fmt.Fprintln(os.Stdout)
	return nil
}

// print prints a row. rates has those of the handler, and those of nginx if it ran.
func (d download) print(rates [][]float64) {
	fmt.Fprintf(os.Stdout, "| %s | %d | %.1f |", d.title, d.clients, median(rates[0]))
	if len(rates) == 1 {
		fmt.Fprintln(os.Stdout, " | | |")
		return
	}
	each := ratios(rates[0], rates[1])
	fmt.Fprintf(os.Stdout, " %.1f | %.2f | %.2f, %.2f |\n", median(rates[1]), median(rates[0])/median(rates[1]), slices.Min(each), slices.Max(each))
}

// warm downloads a file twice, and compares its bytes.
func warm(ctx context.Context, addr string, want []byte) error {
	for range 2 {
		req, err := http.NewRequestWithContext(ctx, http.MethodGet, fmt.Sprint("http://", addr, "/", len(want)), http.NoBody)
		if err != nil {
			return err
		}
		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			return err
		}
		got, err := io.ReadAll(resp.Body)
		resp.Body.Close()
		if err != nil {
			return err
		}
		if !bytes.Equal(got, want) {
			return fmt.Errorf("%s answered %s with %d bytes, want the file's %d", req.URL, resp.Status, len(got), len(want))
		}
	}
	return nil
}

// rate returns the downloads per second of one turn.
func (d download) rate(ctx context.Context, addr string) (float64, error) {
	var count atomic.Int64
	began := time.Now()
	err := together(d.clients, func(int64) error {
		n, err := d.repeat(ctx, addr, began.Add(*turn))
		count.Add(n)
		return err
	})
	return float64(count.Load()) / time.Since(began).Seconds(), err
}

// repeat downloads over one connection until end. It shares the processors with the server, so it does without the
// client of net/http, whose cost would hide a difference between the servers.
func (d download) repeat(ctx context.Context, addr string, end time.Time) (count int64, err error) {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, conn.Close()) }()
	if err := conn.SetDeadline(end.Add(time.Minute)); err != nil {
		return 0, err
	}
	request := fmt.Appendf(nil, "GET /%d HTTP/1.1\r\nHost: %s\r\n\r\n", d.size, addr)
	r := bufio.NewReaderSize(conn, 256<<10)
	for ; time.Now().Before(end); count++ {
		if _, err := conn.Write(request); err != nil {
			return count, err
		}
		line, err := r.ReadSlice('\n')
		if err == nil && !bytes.HasPrefix(line, []byte("HTTP/1.1 200 ")) {
			return count, fmt.Errorf("%s answered %s", addr, strings.TrimSpace(string(line)))
		}
		for err == nil && len(line) > len("\r\n") {
			line, err = r.ReadSlice('\n')
		}
		if err == nil {
			_, err = r.Discard(int(d.size))
		}
		if err != nil {
			return count, err
		}
	}
	return count, nil
}
