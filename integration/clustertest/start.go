package clustertest

import (
	"cmp"
	"context"
	"path/filepath"
	"slices"
	"time"

	"flotilla"
)

// joinPatience is how long Restart waits for a wiped node that the cluster neither admits nor lists
// as waiting, as when its peers are down.
const joinPatience = 5 * time.Second

// opening is a call of flotilla.Open. It has a goroutine of its own, because a node that joins
// blocks there until it is admitted, which may need a call by the test.
type opening struct {
	cancel context.CancelFunc
	// done is closed when Open has returned node and err.
	done chan struct{}
	node *flotilla.Host
	err  error
}

func (o *opening) isDone() bool {
	select {
	case <-o.done:
		return true
	default:
		return false
	}
}

// open starts node id. If the node was wiped and has to wait for its admission, it is left in
// c.joining.
func (c *Cluster) open(id flotilla.NodeID) {
	c.t.Helper()
	cfg := c.configOf(id)
	ctx, cancel := context.WithCancel(context.Background())
	o := &opening{cancel: cancel, done: make(chan struct{})}
	go func() {
		defer close(o.done)
		o.node, o.err = flotilla.Open(ctx, cfg)
	}()

	c.joining[id] = o
	// A wiped founder does not wait in Open, but while it runs.
	if c.wiped[id] && !c.rig.IsFounder(id) && c.mustWait(id, o) {
		return
	}
	c.rig.Start(id)
}

func (c *Cluster) configOf(id flotilla.NodeID) flotilla.Config {
	c.t.Helper()
	cfg := c.config(id)
	cfg.CADir = c.caDir()
	if c.rig.IsFounder(id) {
		// A test's network has no earlier cluster.
		cfg.FoundingWait = cmp.Or(cfg.FoundingWait, -1)
	}
	return c.rig.Config(id, cfg)
}

func (c *Cluster) caDir() string { return filepath.Join(c.rig.Dir, "ca") }

// mustWait reports whether node id has to wait for its admission. It blocks until that is clear.
func (c *Cluster) mustWait(id flotilla.NodeID, o *opening) bool {
	often.For(joinPatience).Wait(context.Background(), func() bool { return o.isDone() || c.isListedAsWaiting(id) })
	return !o.isDone()
}

func (c *Cluster) isListedAsWaiting(id flotilla.NodeID) bool {
	for _, member := range c.rig.Nodes {
		if slices.Contains(member.Health().Waiting, id) {
			return true
		}
	}
	return false
}

// awaitOpen completes the start that open has begun. The rig calls it, and then counts the node as
// running.
func (c *Cluster) awaitOpen(id flotilla.NodeID) (*flotilla.Host, error) {
	o := c.joining[id]
	defer o.cancel()
	defer time.AfterFunc(timeout, o.cancel).Stop()
	<-o.done
	delete(c.joining, id)
	delete(c.wiped, id)
	return o.node, o.err
}

// cancelJoin ends the wait of a node that is joining, and reports whether that has stopped the
// node. If Open has succeeded meanwhile, the node runs.
func (c *Cluster) cancelJoin(id flotilla.NodeID) (stopped bool) {
	c.t.Helper()
	o := c.joining[id]
	if o == nil {
		return false
	}
	endedByItself := o.isDone()
	o.cancel()
	<-o.done
	if endedByItself || o.err == nil {
		c.rig.Start(id)
		return false
	}
	delete(c.joining, id)
	return true
}
