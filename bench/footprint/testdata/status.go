package main

import (
	"net/http"

	"github.com/peercache/peercache/status"
)

func init() { http.Handle("/debug/peercache/", status.Handler(node, nil)) }
