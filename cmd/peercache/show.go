package main

import (
	"context"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"text/tabwriter"
	"time"
)

// The commands that ask the page. Each prints the answer for people, and reports whether it is a good one.

func showCluster(ctx context.Context, p *page, out io.Writer) (well bool, err error) {
	var cluster struct {
		OK        bool
		Verdict   string
		Problems  []string
		Freshness []struct {
			Summary string
			Keys    []string
		}
		Nodes []struct {
			URL, Zone, State, Error string
			Share                   float64
			NotAsked                []string
			Stats                   struct{ Bytes, MaxBytes, RunningLoads, MaxLoads int64 }
			Caches                  []struct {
				Name  string
				Stats struct{ Gets, Hits, Loads, LoadErrors, Overloads, Entries, Bytes int64 }
			}
		}
	}
	if err := p.send(ctx, http.MethodGet, nil, &cluster); err != nil {
		return false, err
	}
	if cluster.Verdict == "" {
		return false, p.isOther("the answer has no verdict")
	}
	fmt.Fprintln(out, cluster.Verdict)
	for i, problem := range cluster.Problems {
		if i > 0 { // the first one is the verdict
			fmt.Fprintln(out, problem)
		}
	}
	for _, n := range cluster.Nodes {
		if n.Error != "" {
			fmt.Fprintf(out, "No answer from %s: %q\n", n.URL, n.Error) // the text may quote a stranger's answer
		}
	}
	for _, f := range cluster.Freshness {
		fmt.Fprintln(out, f.Summary)
		if len(f.Keys) > 0 {
			fmt.Fprintf(out, "  latest keys: %q\n", f.Keys)
		}
	}
	table := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "\nPROCESS\tSTATE\tZONE\tKEYS\tCACHE\tGETS\tHITS\tHIT RATIO\tLOADS\tFAILED\tTURNED AWAY\tENTRIES\tSIZE")
	for _, n := range cluster.Nodes {
		state := n.State
		if n.Error != "" {
			state = "no answer"
		}
		fmt.Fprintf(table, "%s\t%s\t%s\t%.0f %%", n.URL, state, n.Zone, 100*n.Share)
		if len(n.Caches) == 0 {
			fmt.Fprint(table, strings.Repeat("\t", 9)) // otherwise the columns would end here
		}
		for i, c := range n.Caches {
			if i > 0 {
				fmt.Fprint(table, "\n\t\t\t")
			}
			s := c.Stats
			fmt.Fprintf(table, "\t%s\t%d\t%d\t%s\t%d\t%d\t%d\t%d\t%s",
				c.Name, s.Gets, s.Hits, percent(s.Hits, s.Gets), s.Loads, s.LoadErrors, s.Overloads, s.Entries, size(s.Bytes))
		}
		fmt.Fprintln(table)
	}
	header := "\nPROCESS\tALL CACHES\tLOADS UNDER LIMITERS\n"
	for _, n := range cluster.Nodes {
		s := n.Stats
		if s.Bytes == 0 && s.MaxBytes == 0 && s.MaxLoads == 0 { // also if it has not answered, or runs a release up to v0.2.0
			continue
		}
		memory, loads := size(s.Bytes), "-"
		if s.MaxBytes > 0 {
			memory += " of " + size(s.MaxBytes)
		}
		if s.MaxLoads > 0 {
			loads = fmt.Sprintf("%d of %d", s.RunningLoads, s.MaxLoads)
		}
		fmt.Fprintf(table, "%s%s\t%s\t%s\n", header, n.URL, memory, loads)
		header = ""
	}
	return cluster.OK, table.Flush()
}

func showKey(ctx context.Context, p *page, params url.Values, out io.Writer) (held bool, err error) {
	var key struct {
		Processes []struct {
			URL, Role, Error               string
			Found, Copy, NotFound, Differs bool
			TTL                            time.Duration
			Bytes                          int64
		}
	}
	if err := p.send(ctx, http.MethodGet, params, &key); err != nil {
		return false, err
	}
	if key.Processes == nil {
		return false, p.isOther("the answer names no processes")
	}
	table := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "PROCESS\tROLE\tHOLDS\tBYTES\tEXPIRES IN")
	for _, p := range key.Processes {
		holds := "the entry"
		switch {
		case p.Error != "":
			holds = "? " + p.Error
		case !p.Found:
			holds = "nothing"
		case p.NotFound:
			holds = "that there is no value"
		case p.Copy:
			holds = "a copy"
		}
		if p.Differs {
			holds += ", with another value"
		}
		fmt.Fprintf(table, "%s\t%s\t%s", p.URL, p.Role, holds)
		if p.Found {
			held = true
			expires := p.TTL.Round(time.Millisecond).String()
			if p.Copy && p.TTL > 0 {
				expires += " or later" // the owner may confirm the copy again and again
			}
			fmt.Fprintf(table, "\t%d\t%s\n", p.Bytes, expires)
		} else {
			fmt.Fprint(table, "\t\t\n")
		}
	}
	return held, table.Flush()
}

func verify(ctx context.Context, p *page, params url.Values, out io.Writer) (fresh bool, err error) {
	var verification struct {
		Result, Summary string
		Processes       []struct{ URL, Role, Result, Error string }
	}
	if err := p.send(ctx, http.MethodPost, params, &verification); err != nil {
		return false, err
	}
	if verification.Result == "" || verification.Processes == nil {
		return false, p.isOther("the answer has no result")
	}
	fmt.Fprintln(out, verification.Summary)
	table := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "\nPROCESS\tROLE\tRESULT")
	for _, p := range verification.Processes {
		if p.Error != "" {
			p.Result += fmt.Sprintf(": %q", p.Error) // a loader's text may have control characters
		}
		fmt.Fprintf(table, "%s\t%s\t%s\n", p.URL, p.Role, p.Result)
	}
	return verification.Result == "equal" || verification.Result == "not cached", table.Flush()
}

func remove(ctx context.Context, p *page, params url.Values, out io.Writer) (done bool, err error) {
	var r removal
	if err := p.send(ctx, http.MethodPost, params, &r); err != nil {
		return false, err
	}
	if !r.Done && len(r.Unacknowledged) == 0 {
		return false, p.isOther("the answer confirms no removal")
	}
	r.show(out)
	return r.Done, nil
}

// A removal is the outcome of remove or clear, with the fields of the page's answer.
type removal struct {
	Cache          string
	Done           bool
	Unacknowledged map[string]string `json:",omitempty"` // why, by the URL of the process
}

func (r removal) show(out io.Writer) {
	if r.Done {
		fmt.Fprintln(out, "removed from all processes")
		return
	}
	fmt.Fprintln(out, "removed, but these processes have not acknowledged and may serve old values:")
	for _, peer := range slices.Sorted(maps.Keys(r.Unacknowledged)) {
		fmt.Fprintf(out, "  %s: %s\n", peer, r.Unacknowledged[peer])
	}
}

// percent returns a share, or a dash if there is nothing to share.
func percent(part, whole int64) string {
	if whole == 0 {
		return "-"
	}
	return fmt.Sprintf("%.1f %%", 100*float64(part)/float64(whole))
}

// size returns a number of bytes in the largest unit that is not more than it.
func size(bytes int64) string {
	if bytes < 1<<10 {
		return fmt.Sprint(bytes, " B")
	}
	v, units := float64(bytes)/(1<<10), "KMGTPE"
	for v >= 1<<10 {
		v, units = v/(1<<10), units[1:]
	}
	return fmt.Sprintf("%.1f %ciB", v, units[0])
}
