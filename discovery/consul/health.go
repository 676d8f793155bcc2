package consul

import (
	"errors"
	"fmt"
	"slices"

	"github.com/hashicorp/consul/api"
)

// This file decides, from their health checks, which instances of the service count as peers.
//
// Consul can filter by health itself, with the query parameter "passing". But that filter drops all
// instances on a machine if any of the machine's checks fails, even an unrelated one such as a disk
// check. The dropped processes would keep serving and miss each other's Removes. The watcher
// therefore asks for all instances, and checkHealth looks only at the checks that matter
// (TestUnrelatedChecksDoNotRemoveNodes).

// serfHealth is the ID of Consul's built-in check that tells whether a machine's agent is alive. It
// matters because the checks of a dead agent's instances keep their last status.
const serfHealth = "serfHealth"

// These errors appear in the warning that a node logs if it finds its own instance unhealthy, so
// they tell the operator what to do.
var (
	errMaintenance = errors.New("the instance or its machine is in maintenance: end that with consul maint -disable, or stop this process")
	errAgentFailed = errors.New("the servers of Consul consider this machine's agent failed: check the agent's gossip")
)

// checkID returns the ID of the TTL check that Follow registers with an instance.
func checkID(instanceID string) string { return "service:" + instanceID }

// checkHealth returns nil if an instance is healthy enough to be a peer, and otherwise an error
// that says why it is not. entry and entry.Service must not be nil.
func checkHealth(entry *api.ServiceEntry) error {
	id := entry.Service.ID
	checks := slices.DeleteFunc(slices.Clone(entry.Checks), func(c *api.HealthCheck) bool {
		return c == nil
	})
	// An instance that Follow registered has Follow's TTL check, and any further checks of that
	// instance are ignored, except for maintenance. For an instance that was registered by other
	// means, all of its own checks count.
	hasFollowCheck := slices.ContainsFunc(checks, func(c *api.HealthCheck) bool {
		return c.CheckID == checkID(id)
	})
	for _, c := range checks {
		switch {
		case c.Status != api.HealthCritical:
			// A check that passes or only warns excludes no instance.
		case c.CheckID == api.NodeMaint, c.CheckID == api.ServiceMaintPrefix+id:
			return errMaintenance
		case c.CheckID == serfHealth:
			return errAgentFailed
		case c.CheckID == checkID(id), // Follow's TTL check
			!hasFollowCheck && c.ServiceID == id: // any check of an instance registered otherwise
			return fmt.Errorf("the instance's check %s is critical in Consul's catalog: look for sync failures in the agent's log", c.CheckID)
		}
	}
	return nil
}
