// Driver runs in a pod beside the service under trial. It sends a steady load to the service, counts what goes wrong, and
// is the database of ../../testdata/manual. The trials control it by GET requests, which kubectl can send through the
// API server:
//
//	/lookup?name=N   looks a name up, and answers with the addresses or the error
//	/start?host=H    starts the writes, as soon as the service at H answers
//	/fill?keys=N     writes N constant keys, reads each of them three times, and then keeps reading them
//	/sweep           waits for minWrites, and reads each constant key once, so that each lost entry causes a load
//	/crash           makes one process of the service exit at once
//	/counts          answers with the counts since its last call
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"math"
	"math/rand/v2"
	"net"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// The load is about 35 requests a second, so that two cores can serve all trials at once.
const (
	writers            = 3
	writeInterval      = time.Second
	readsPerWrite      = 4 // right after the write; with five pods, most of these reach another pod than the write
	readsBetweenWrites = 3 // evenly spaced, and the last comes just before the next write
	readInterval       = 100 * time.Millisecond
)

// minWrites keeps a short step from passing because it has hardly tried to get an old value. It is twelve times the
// strayPartials of ../../harness_test.go, so that the Removes that may fail are a small part of any step.
const minWrites = 60

type driver struct {
	client  *http.Client
	service atomic.Value // its URL
	keys    atomic.Int64 // the number of constant keys; 0 until they are written
	rows    sync.Map

	mu     sync.Mutex     // guards counts
	counts map[string]int // by the fields of the type counts in ../../harness_test.go
}

func main() {
	// kube-proxy chooses a pod for each connection, so each request gets a new one. The timeout is for a busy machine.
	client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: 30 * time.Second}
	d := &driver{client: client, counts: make(map[string]int)}
	http.HandleFunc("GET /rows/{id}", d.readRow)
	http.HandleFunc("PUT /rows/{id}", d.writeRow)
	http.HandleFunc("GET /lookup", func(w http.ResponseWriter, r *http.Request) {
		addrs, err := net.DefaultResolver.LookupHost(r.Context(), r.FormValue("name"))
		fmt.Fprintln(w, addrs, err)
	})
	http.HandleFunc("GET /start", func(_ http.ResponseWriter, r *http.Request) {
		d.service.Store("http://" + net.JoinHostPort(r.FormValue("host"), "80"))
		go d.run()
	})
	http.HandleFunc("GET /fill", func(_ http.ResponseWriter, r *http.Request) {
		keys, _ := strconv.ParseInt(r.FormValue("keys"), 10, 64) // without keys, the trial fails for lack of loads
		d.fill(keys)
	})
	http.HandleFunc("GET /sweep", func(http.ResponseWriter, *http.Request) {
		for d.counted("Writes") < minWrites {
			time.Sleep(readInterval)
		}
		for i := range d.keys.Load() {
			d.readConstant(i)
		}
	})
	http.HandleFunc("GET /crash", func(http.ResponseWriter, *http.Request) {
		_, _, _ = d.send(http.MethodPost, "/crash", "") // gets no answer
	})
	http.HandleFunc("GET /counts", func(w http.ResponseWriter, _ *http.Request) {
		d.mu.Lock()
		counts := d.counts
		d.counts = make(map[string]int)
		d.mu.Unlock()
		_ = json.NewEncoder(w).Encode(counts) // the trial notices a missing answer
	})
	log.Fatal(http.ListenAndServe(":8080", nil))
}

func (d *driver) readRow(w http.ResponseWriter, r *http.Request) {
	if strings.HasPrefix(r.PathValue("id"), "constant-") {
		d.count("Loads")
	}
	row, _ := d.rows.Load(r.PathValue("id"))
	fmt.Fprint(w, row)
}

func (d *driver) writeRow(_ http.ResponseWriter, r *http.Request) {
	if row, err := io.ReadAll(r.Body); err == nil {
		d.rows.Store(r.PathValue("id"), string(row))
	}
}

// run sends the load until the pod ends. It begins with the first pod that is ready, as the requests of users would.
func (d *driver) run() {
	d.awaitService()
	for i := range writers {
		go d.keepChanging("changing-"+strconv.Itoa(i), math.MaxInt)
	}
	for range time.Tick(readInterval) {
		if keys := d.keys.Load(); keys > 0 {
			go d.readConstant(rand.N(keys))
		}
	}
}

// awaitService returns when the service's address leads to a pod. kube-proxy arranges that some time after the pod is ready.
func (d *driver) awaitService() {
	for {
		if status, _, _ := d.send(http.MethodGet, "/healthz", ""); status == http.StatusOK {
			return
		}
		time.Sleep(readInterval)
	}
}

// keepChanging is the only writer of its key. After a write whose Remove has returned nil, no read may get an earlier version.
// It also reads between the writes, because a removed value can come back late, for example by a handoff.
func (d *driver) keepChanging(id string, versions int) {
	confirmed := 0 // the last version whose Remove has returned nil
	for version := 1; version <= versions; version++ {
		if d.write(id, version) {
			confirmed = version
			for range readsPerWrite {
				d.readChanging(id, confirmed)
			}
		}
		for range readsBetweenWrites {
			time.Sleep(writeInterval / readsBetweenWrites)
			if confirmed > 0 { // until then, the row may not exist
				d.readChanging(id, confirmed)
			}
		}
	}
}

func (d *driver) readChanging(id string, confirmed int) {
	if got, ok := d.read(id); ok && got < confirmed {
		d.count("Old")
		log.Printf("%s has version %d after the Remove for version %d", id, got, confirmed)
	}
}

// fill causes one load for each key if the pods form one cluster, and more if they do not.
func (d *driver) fill(keys int64) {
	d.awaitService()
	for i := range keys {
		d.write(constant(i), 1)
		for range 3 {
			d.readConstant(i)
		}
	}
	d.keys.Store(keys)
}

func (d *driver) readConstant(i int64) {
	if got, ok := d.read(constant(i)); ok && got != 1 {
		d.count("Old")
		log.Printf("%s has version %d, which was never written", constant(i), got)
	}
}

// write reports whether the row is changed, and Remove has returned nil.
func (d *driver) write(id string, version int) bool {
	status, _ := d.request(http.MethodPut, id, fmt.Sprintf(`{"name": "%d"}`, version))
	d.count("Writes")
	if status == http.StatusOK {
		d.count("Removes")
	}
	return status == http.StatusOK
}

func (d *driver) read(id string) (version int, ok bool) {
	status, body := d.request(http.MethodGet, id, "")
	var user struct {
		Version int `json:"name,string"`
	}
	_ = json.Unmarshal(body, &user) // anything but a user has version 0, which counts as old
	return user.Version, status == http.StatusOK
}

// request sends a request for a user, and counts its result. The status is 0 without an answer.
func (d *driver) request(method, id, body string) (status int, answer []byte) {
	status, answer, err := d.send(method, "/users/"+id, body)
	d.count("Requests")
	switch status {
	case http.StatusOK:
		return status, answer
	case http.StatusAccepted:
		d.count("Partial")
	case 0:
		d.count("Unanswered")
	default:
		d.count("Errors")
	}
	log.Printf("%s %s: status %d, answer %q, error %v", method, id, status, answer, err)
	return status, answer
}

func (d *driver) send(method, path, body string) (status int, answer []byte, err error) {
	request, err := http.NewRequestWithContext(context.Background(), method, d.service.Load().(string)+path, strings.NewReader(body))
	if err != nil {
		return 0, nil, err
	}
	response, err := d.client.Do(request)
	if err != nil {
		return 0, nil, err
	}
	defer response.Body.Close()
	if answer, err = io.ReadAll(response.Body); err != nil {
		return 0, nil, err
	}
	return response.StatusCode, answer, nil
}

func (d *driver) count(what string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.counts[what]++
}

func (d *driver) counted(what string) int {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.counts[what]
}

func constant(i int64) string { return "constant-" + strconv.FormatInt(i, 10) }
