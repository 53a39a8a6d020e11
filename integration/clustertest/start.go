package clustertest

import (
	"cmp"
	"context"
	"path/filepath"
	"slices"
	"time"

	"flotilla"
	"flotilla/internal/util/syncutil"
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
	if c.wiped[id] && c.founders[id] == "" && c.mustWait(id, o) {
		return
	}
	c.finishOpen(id, o)
}

func (c *Cluster) configOf(id flotilla.NodeID) flotilla.Config {
	c.t.Helper()
	cfg := c.config(id)
	cfg.NodeID, cfg.Dir, cfg.CADir = id, c.Dir(id), c.caDir()
	cfg.Listen, cfg.Conn = addr(id), c.network.Listen(c.t, addr(id))
	if c.founders[id] != "" {
		cfg.InitialCluster = c.founders
		// A test's network has no earlier cluster.
		cfg.FoundingWait = cmp.Or(cfg.FoundingWait, -1)
	} else {
		for other := range c.size {
			cfg.Join = append(cfg.Join, addr(other+1))
		}
	}
	if cfg.Logger != nil {
		cfg.Logger = cfg.Logger.With("node", id)
	}
	return cfg
}

func (c *Cluster) caDir() string { return filepath.Join(c.dir, "ca") }

// mustWait reports whether node id has to wait for its admission. It blocks until that is clear.
func (c *Cluster) mustWait(id flotilla.NodeID, o *opening) bool {
	for end := time.Now().Add(joinPatience); !o.isDone(); _ = syncutil.Sleep(context.Background(), 10*delay) {
		if c.isListedAsWaiting(id) || time.Now().After(end) {
			return true
		}
	}
	return false
}

func (c *Cluster) isListedAsWaiting(id flotilla.NodeID) bool {
	for _, member := range c.running {
		if slices.Contains(member.Health().Waiting, id) {
			return true
		}
	}
	return false
}

// finishOpen waits until Open has returned, and adds the node to those that run.
func (c *Cluster) finishOpen(id flotilla.NodeID, o *opening) {
	c.t.Helper()
	defer o.cancel()
	defer time.AfterFunc(timeout, o.cancel).Stop()
	<-o.done
	delete(c.joining, id)
	c.check("start", id, o.err)
	delete(c.wiped, id)
	c.running[id] = o.node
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
		c.finishOpen(id, o)
		return false
	}
	delete(c.joining, id)
	return true
}
