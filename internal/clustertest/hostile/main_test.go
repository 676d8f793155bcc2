// Package hostile_test tests nodes against attackers, eavesdroppers, other clusters, and
// peers that break the protocol.
//
// Beside the threat model of docs/security.md, these tests and those of other packages show:
//
//   - If outsiders attack a cluster that has Insecure, malformed requests take little memory, gossip accepts only a limited
//     number of members, and a process that the attackers have evicted joins again.
//   - If users choose hostile keys, promises 5 and 6 hold, and popular keys stay cached.
//   - If a member refers to removals that never happened, the other members keep sharing their caches.
package hostile_test

import (
	"testing"

	"github.com/peercache/peercache/internal/clustertest"
)

func TestMain(m *testing.M) {
	clustertest.MainWithChildren(m, map[string]func(){
		"attacked": runAttacked,
		"confined": runConfined,
	})
}
