package consul

import (
	"context"
	"errors"
	"fmt"
	"hash/fnv"
	"net/http"
	"net/url"
	"regexp"
	"strconv"
	"time"

	"github.com/hashicorp/consul/api"
	"github.com/peercache/peercache"
)

// This file registers the node in Consul. instances.go reads the registrations
// of the other nodes.

const (
	// requestTimeout is for requests that an agent answers from its memory,
	// normally in less than a millisecond.
	requestTimeout = 3 * time.Second

	// deregisterAfter is how long an instance may be critical before Consul
	// deregisters it, because its process was killed. A minute is Consul's
	// minimum. No peer uses the instance after its TTL anyway.
	deregisterAfter = time.Minute
)

// unsafeInID matches the characters that an instance ID must not contain,
// because the ID is part of paths.
var unsafeInID = regexp.MustCompile(`[^A-Za-z0-9._-]+`)

// A registration is this node as an instance of the service. It is not safe for
// concurrent use.
type registration struct {
	node        *peercache.Node
	agent       *api.Agent
	service     *api.AgentServiceRegistration
	interval    time.Duration // between two heartbeats
	onForgotten func()        // called when the agent no longer knows the instance
	outage      outage
	absence     *absence

	attempted  bool      // the agent may know the instance
	registered bool      // the agent knew the instance at its last answer
	due        time.Time // of the next heartbeat
}

func newRegistration(node *peercache.Node, client *api.Client, o Options, a *absence, forgot func()) (*registration, error) {
	self := node.Self()
	u, err := url.Parse(self.URL)
	if err != nil {
		return nil, fmt.Errorf("peercache: consul: %w", err)
	}
	port := map[string]int{"http": 80, "https": 443}[u.Scheme]
	if p := u.Port(); p != "" {
		if port, err = strconv.Atoi(p); err != nil {
			return nil, fmt.Errorf("peercache: consul: port of %s: %w", self.URL, err)
		}
	}
	id := instanceID(o.Service, self.URL)
	return &registration{
		node:  node,
		agent: client.Agent(),
		service: &api.AgentServiceRegistration{
			ID:      id,
			Name:    o.Service,
			Address: u.Hostname(),
			Port:    port,
			Meta:    metaOf(self),
			Check: &api.AgentServiceCheck{
				CheckID:                        checkID(id),
				Name:                           "process confirms itself",
				TTL:                            o.TTL.String(),
				Status:                         api.HealthPassing,
				DeregisterCriticalServiceAfter: deregisterAfter.String(),
			},
		},
		interval:    o.TTL / 3,
		onForgotten: forgot,
		outage:      outage{logger: o.Logger, problem: "cannot register, so the other nodes may not know this one", maxWait: o.TTL / 3},
		absence:     a,
	}, nil
}

// instanceID returns the ID of the node at a URL. It is unique among the
// instances of an agent. It is readable, and a hash distinguishes URLs that
// differ only in punctuation.
//
// A process that restarts at the same URL has the same ID, so it replaces the
// old instance. If the old process ends later and deregisters the new instance,
// the agent rejects the next heartbeat, and the new process registers again.
func instanceID(service, rawURL string) string {
	hash := fnv.New32a()
	hash.Write([]byte(rawURL))
	return fmt.Sprintf("%s-%s-%08x", service, unsafeInID.ReplaceAllString(rawURL, "-"), hash.Sum32())
}

// run registers the instance and renews it until ctx ends or the node leaves.
func (r *registration) run(ctx context.Context) error {
	for sleep(ctx, time.Until(r.due)) {
		if len(r.node.Peers()) == 0 { // otherwise peers would still send requests to it
			return errLeft
		}
		r.renew(ctx)
	}
	return nil
}

// renew sends a heartbeat, and sets the time of the next one. It reports
// whether the agent has accepted it.
func (r *registration) renew(ctx context.Context) bool {
	// A heartbeat does not end with ctx. If it were cancelled, it might reach
	// the agent after the deregistration, and leave an instance without a
	// process.
	err := r.heartbeat(context.WithoutCancel(ctx))
	r.absence.heartbeat(err == nil, time.Now())
	if err != nil {
		r.due = time.Now().Add(r.outage.failed(err))
		return false
	}
	r.outage.succeeded()
	r.due = time.Now().Add(r.interval)
	return true
}

// heartbeat renews the instance's check, and registers the instance if the
// agent does not know it.
func (r *registration) heartbeat(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	if r.registered {
		err := r.agent.UpdateTTLOpts(r.service.Check.CheckID, "", api.HealthPassing, new(api.QueryOptions).WithContext(ctx))
		if err == nil {
			return nil
		}
		// Register again after any error status. The agent has restarted
		// without its state, or the instance was deregistered. Releases of
		// Consul differ in the status: 404 or 500.
		if _, answered := errors.AsType[api.StatusError](err); !answered {
			return err
		}
		defer r.onForgotten()
	}
	r.attempted = true
	err := r.agent.ServiceRegisterOpts(r.service, api.ServiceRegisterOpts{ReplaceExistingChecks: true}.WithContext(ctx))
	r.registered = err == nil
	return err
}

// deregister removes the instance from the catalog, so that the peers use other
// nodes at once. If that fails, they do so when the check becomes critical.
func (r *registration) deregister(ctx context.Context) {
	if !r.attempted {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	err := r.agent.ServiceDeregisterOpts(r.service.ID, new(api.QueryOptions).WithContext(ctx))
	if answer, ok := errors.AsType[api.StatusError](err); ok && answer.Code == http.StatusNotFound {
		return // the agent no longer knows the instance
	}
	if err != nil {
		r.outage.logger.Warn("peercache: consul: cannot deregister; peers drop this node when its check becomes critical", "err", err)
	}
}
