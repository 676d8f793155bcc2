package cachetest

import (
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"
)

// All is an index for the methods that allow it. It stands for every node, including nodes that are added later. A
// later call for one node replaces the value for that node.
const All = math.MinInt32 // not -1, which a failed search returns

const (
	convergeTimeout = time.Minute

	// pollInterval is how often Converge compares the nodes. More often would
	// gain nothing: gossip needs longer for any change.
	pollInterval = 20 * time.Millisecond
)

// Kill makes the i-th node look to the others as if kill -9 had ended its
// process: connections are reset, dials refused and packets lost. The node and
// its caches keep running, but are cut off from all others for good, and their
// dials fail at once. Killing a node twice has no effect.
func (c *Cluster) Kill(i int) {
	c.tb.Helper()
	c.net.kill(c.member(i).host)
}

// Pause makes the i-th node look to the others as if SIGSTOP had stopped its
// process: dials to it succeed and data sent to it waits in buffers, but the
// node reads and sends nothing. The node itself keeps running without any
// input. Its own dials wait.
func (c *Cluster) Pause(i int) {
	c.tb.Helper()
	c.net.pause(c.member(i).host, true)
}

// Resume ends Pause. The node receives the data that waited for it, and the
// data that it wrote in the meantime is sent.
func (c *Cluster) Resume(i int) {
	c.tb.Helper()
	c.net.pause(c.member(i).host, false)
}

// Partition cuts the network between groups of nodes, given by index (split brain). Nodes that are in no group form one
// more group, with the nodes that are added later, and the clients of [Cluster.Dial]. Between groups, packets are lost,
// dials wait, and data written to a connection is delivered only after Heal. A second call replaces the first.
func (c *Cluster) Partition(groups ...[]int) {
	c.tb.Helper()
	groupOf := map[*host]int{}
	for i, group := range groups {
		for _, index := range group {
			h := c.member(index).host
			if was, named := groupOf[h]; named && was != i+1 {
				c.tb.Fatalf("cachetest: node %d is in two groups of Partition", index)
			}
			groupOf[h] = i + 1
		}
	}
	c.net.partition(func(h *host) int { return groupOf[h] })
}

// Heal ends Partition.
func (c *Cluster) Heal() {
	c.net.partition(func(*host) int { return 0 })
}

// Delay adds the latency d to everything that the i-th node sends or receives
// from now on, in each direction. Between two nodes, their delays add up. Data
// that a node sends to itself is not delayed. The default is 0. i may be [All].
func (c *Cluster) Delay(i int, d time.Duration) {
	c.tb.Helper()
	if d < 0 {
		c.tb.Fatalf("cachetest: a delay of %v is negative", d)
	}
	c.changeLink(i, func(l *link) { l.delay = d })
}

// Jitter adds a random latency from 0 to d to each packet and each write that
// the i-th node sends or receives from now on, on top of Delay. A connection
// keeps the order of its data. Packets, and data on different connections, may
// overtake each other. This shows races that a network without delay hides.
// The default is 0. i may be [All].
func (c *Cluster) Jitter(i int, d time.Duration) {
	c.tb.Helper()
	if d < 0 {
		c.tb.Fatalf("cachetest: a jitter of %v is negative", d)
	}
	c.changeLink(i, func(l *link) { l.jitter = d })
}

// Lose drops a random share, from 0 to 1, of the packets that the i-th node
// sends or receives from now on. The default is 0. i may be [All].
//
// Gossip's UDP packets are lost for good. Connections lose no data, as with
// TCP: a lost write arrives 200 ms later, and a lost dial takes a second
// longer. The wait doubles with each further loss, up to six in a row. With a
// share of 1, writes and dials wait until the share is lowered.
func (c *Cluster) Lose(i int, share float64) {
	c.tb.Helper()
	if !(share >= 0 && share <= 1) { // also refuses NaN
		c.tb.Fatalf("cachetest: a loss of %v is not a share from 0 to 1", share)
	}
	c.changeLink(i, func(l *link) { l.loss = share })
}

// changeLink applies set to the link of the i-th node, or of All.
func (c *Cluster) changeLink(i int, set func(*link)) {
	c.tb.Helper()
	var h *host
	if i != All {
		h = c.member(i).host
	}
	c.net.changeLink(h, set)
}

// Converge waits until the nodes that can reach each other agree: each is
// active, and its Peers are exactly itself and the others. Killed, paused and
// departed nodes must have disappeared from all lists of peers. In a
// partitioned cluster, each group must agree on its own members. After a minute
// Converge fails the test and prints which peers each node sees.
//
// In a cluster of [NewRegistryCluster], only the nodes that reach the registry must agree.
func (c *Cluster) Converge() {
	c.tb.Helper()
	for deadline := time.Now().Add(convergeTimeout); ; {
		views := c.views()
		if !slices.ContainsFunc(views, view.differs) {
			return
		}
		if !time.Now().Before(deadline) {
			c.tb.Fatalf("cachetest: no agreement after %v:\n%s", convergeTimeout, c.describe(views))
		}
		time.Sleep(pollInterval)
	}
}

// A view compares the peers that one node sees with those that it should see.
type view struct {
	index      int
	ready      bool
	sees, want []string // URLs, sorted
}

func (v view) differs() bool { return !v.ready || !slices.Equal(v.sees, v.want) }

// views returns the views of all nodes that have to agree: those that are
// neither killed nor paused, have not left, and reach the registry if there is
// one.
func (c *Cluster) views() []view {
	var views []view
	var groups []int // groups[i] is the group of views[i]
	urls := map[int][]string{}
	for i, m := range c.all() {
		killed, paused, group := m.host.state()
		peers := m.node.Peers()
		if killed || paused || len(peers) == 0 { // no peers: the node has left
			continue
		}
		if c.registry != nil && !m.host.reachesRegistry() {
			continue
		}
		v := view{index: i}
		for _, p := range peers {
			v.sees = append(v.sees, p.URL)
		}
		select {
		case <-m.node.Ready():
			v.ready = true
		default:
		}
		views = append(views, v)
		groups = append(groups, group)
		urls[group] = append(urls[group], m.node.Self().URL)
	}
	for _, group := range urls {
		slices.Sort(group)
	}
	for i := range views {
		views[i].want = urls[groups[i]]
	}
	return views
}

// describe prints which peers each node sees, by index.
func (c *Cluster) describe(views []view) string {
	indexes := map[string]int{}
	for i, m := range c.all() {
		indexes[m.node.Self().URL] = i
	}
	name := func(urls []string) string {
		names := make([]string, len(urls))
		for i, url := range urls {
			names[i] = url // in case it is no node of this cluster
			if index, ok := indexes[url]; ok {
				names[i] = strconv.Itoa(index)
			}
		}
		return "[" + strings.Join(names, " ") + "]"
	}
	var text strings.Builder
	for _, v := range views {
		fmt.Fprintf(&text, "node %d sees %s", v.index, name(v.sees))
		if !slices.Equal(v.sees, v.want) {
			fmt.Fprintf(&text, ", want %s", name(v.want))
		}
		if !v.ready {
			text.WriteString(", is not active")
		}
		text.WriteByte('\n')
	}
	return text.String()
}
