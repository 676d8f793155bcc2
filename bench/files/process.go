package main

import (
	"bufio"
	"context"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"os"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/peercache/peercache"
	"github.com/peercache/peercache/blob"
)

const secret = "6f1c0e5b9d2a4f7788c3b1a0d4e5f607"

var oneMiB = strings.Repeat("x", mib)

// An origin has one file, and counts the bytes that it sends.
type origin struct{ sent atomic.Int64 }

func (*origin) Stat(context.Context, string) (blob.Info, error) {
	return blob.Info{Size: *size * mib, Version: "1"}, nil
}

func (o *origin) ReadRange(_ context.Context, _, _ string, _, length int64) (io.ReadCloser, error) {
	o.sent.Add(length)
	return io.NopCloser(strings.NewReader(oneMiB[:length])), nil
}

// serve is the main function of a process of the cluster.
func serve(ctx context.Context) error {
	logger := slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelError}))
	node, err := peercache.NewNode(*self, &peercache.NodeOptions{Serve: true, Secret: []byte(secret), Logger: logger})
	if err != nil {
		return err
	}
	src, maxBytes := new(origin), (*size*6/10+16)*mib // room for a third of the file, and for copies
	files := blob.New("files", src, &blob.Options{Node: node, MaxBytes: maxBytes})
	plain := peercache.New("plain", peercache.TTL(time.Hour, func(context.Context, string) (peercache.ByteView, error) {
		return peercache.View(strings.Clone(oneMiB)), nil
	}), &peercache.Options{Node: node, MaxBytes: maxBytes})
	if err := node.SetPeers(node.Self()); err != nil {
		return err
	}

	read := func(as func(*blob.File) io.Reader) error {
		f, err := files.Open(ctx, "file")
		if err == nil {
			_, err = io.Copy(discard{}, as(f))
		}
		return err
	}
	tasks := map[string]func(caller, callers int64) error{
		"meet": func(_, _ int64) error {
			var peers []peercache.Peer
			for _, url := range flag.Args() {
				peers = append(peers, peercache.Peer{URL: url})
			}
			return node.SetPeers(peers...)
		},
		"read":  func(_, _ int64) error { return read(func(f *blob.File) io.Reader { return struct{ io.Reader }{f} }) },
		"write": func(_, _ int64) error { return read(func(f *blob.File) io.Reader { return f }) },
		"get": func(caller, callers int64) (err error) {
			for i := caller; i < *size && err == nil; i += callers {
				_, err = plain.Get(ctx, strconv.FormatInt(i, 10))
			}
			return err
		},
	}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		var task string
		var callers int64
		if _, err := fmt.Sscan(lines.Text(), &task, &callers); err != nil {
			return err
		}
		if task == "origin" {
			fmt.Fprintln(os.Stdout, src.sent.Load())
			continue
		}
		began := time.Now()
		if err := together(callers, func(caller int64) error { return tasks[task](caller, callers) }); err != nil {
			return err
		}
		fmt.Fprintln(os.Stdout, time.Since(began).Nanoseconds())
	}
	return nil
}

// discard is io.Discard without its ReadFrom, which has a small buffer of its own.
type discard struct{}

func (discard) Write(p []byte) (int, error)       { return len(p), nil }
func (discard) WriteString(s string) (int, error) { return len(s), nil } //nolint:unparam // io.StringWriter
