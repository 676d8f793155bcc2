// A minimal HTTP service. Footprint builds this file together with one of the others, which has the function start.
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"net/http"
	"os"
	"runtime"
	"strconv"
	"syscall"
)

func main() {
	get, address := start(os.Args[1:])
	http.HandleFunc("GET /{key}", func(w http.ResponseWriter, r *http.Request) {
		value, err := get(r.Context(), r.PathValue("key"))
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadGateway)
			return
		}
		fmt.Fprintln(w, value)
	})
	go func() { log.Fatal(http.ListenAndServe("127.0.0.1:0", nil)) }()
	fmt.Println(address)

	// Each line of input asks for a sample, and the line "use" for some Gets before it. The process ends with its
	// input, and so with its parent.
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		for key := 0; input.Text() == "use" && key < 1000; key++ {
			if _, err := get(context.Background(), strconv.Itoa(key)); err != nil {
				log.Fatal(err)
			}
		}
		var usage syscall.Rusage
		if err := syscall.Getrusage(syscall.RUSAGE_SELF, &usage); err != nil {
			log.Fatal(err)
		}
		statm, err := os.ReadFile("/proc/self/statm")
		if err != nil {
			log.Fatal(err)
		}
		var size, resident, shared int // in pages; shared are those of files, such as the program
		if _, err := fmt.Sscan(string(statm), &size, &resident, &shared); err != nil {
			log.Fatal(err)
		}
		page := os.Getpagesize()
		fmt.Println(runtime.NumGoroutine(), resident*page, (resident-shared)*page, usage.Utime.Nano()+usage.Stime.Nano(), members())
	}
}
