package etcd

import (
	"context"
	"errors"
	"net/netip"
	"path"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/status"

	"flotilla"
	"flotilla/internal/admin/status/diagnose"
)

// This file feeds package diagnose, which keeps records of the busiest clients and of the slow
// requests of each keyspace. An operator uses them to find out who causes a load.
//
// Every call to a keyspace passes through a countingTransport (traffic.go), whose methods here add
// the call to keyspace.clients, the table of those records. An ordinary call is counted once, by
// recordEnd, which also decides whether it was slow. A call that blocks by design, such as a watch,
// is counted piece by piece, by recordMessage and recordProgress.
//
// A diagnose.Timing splits the duration of a call into phases, such as the wait for the quorum, the
// execution, and the sending of the response.

const (
	// recordsGroup is a made-up group id, under which the memory budget counts the records of all
	// keyspaces. No real group has this id.
	recordsGroup = anonymousGroup - 1
	// The records may take 1/recordsMemoryDivisor of the memory that one keyspace may hold. A
	// keyspace may hold about half of the node's memory budget, so the records get about a
	// sixteenth of it.
	recordsMemoryDivisor = 8
	// streamBatch is the number of bytes that a stream sends before they are added to its client's
	// record. So most watch events are sent without taking the lock of the records.
	streamBatch = 4 << 10
	// hashGrace is added to the duration from which a request counts as slow, if the request may
	// have a password (method.secret). Hashing a password with bcrypt is slow by design.
	hashGrace = time.Second
	// deadlineSlack is how long before its deadline a failed call already counts as timed out. The
	// client's deadline passes a moment before the server's copy of it, so the server may see only
	// that the client has canceled the call.
	deadlineSlack = 5 * time.Millisecond
)

// startRecordingClients sets up the recording of clients, and the service by which other nodes
// fetch this node's records.
func (s *Server) startRecordingClients() {
	account := s.node.Tenant(recordsGroup).Memory
	memory := account.Reservation()
	context.AfterFunc(s.ctx, memory.Close)
	s.recorder = diagnose.NewRecorder(diagnose.Config{
		Memory:    memory,
		MaxBytes:  account.MaxReservation() / recordsMemoryDivisor,
		Log:       s.cfg.Logger,
		LogNoKeys: s.cfg.LogNoKeys,
	})
	diagnose.Serve(s.host, s.reportClients)
	s.running.Go(func() {
		// Loop restarts the loop after a panic.
		s.guard.Loop(s.ctx, "expiring the records of clients", func() { s.recorder.Run(s.ctx) })
	})
}

// reportClients returns what this node has recorded about the clients of a keyspace, with those of
// their certificates that expire soon.
func (s *Server) reportClients(id flotilla.GroupID) (r diagnose.Report) {
	s.mu.RLock()
	k := s.keyspaces[id]
	s.mu.RUnlock()
	if k != nil {
		r = k.clients.Report()
	}
	r.ThresholdUS = s.cfg.SlowRequest.Microseconds()
	if name := s.host.View().NameOf(id); name != "" {
		for _, c := range s.listener.expiringCertificates() {
			if c.Keyspace == name {
				r.Certificates = append(r.Certificates, c)
			}
		}
	}
	return r
}

// remote returns the client's IP address and port.
func (c *conn) remote() (host string, port uint16) {
	text := c.raw.RemoteAddr().String()
	addr, err := netip.ParseAddrPort(text)
	if err != nil { // a program may serve on a listener that is not TCP
		return text, 0
	}
	return addr.Addr().Unmap().String(), addr.Port()
}

// peerOf returns the description of the client at the other end of c. agent is the client's
// User-Agent. The description is made once for each connection, so the agent of later calls is
// ignored.
func (s *Server) peerOf(c *conn, agent string) *diagnose.Peer {
	if c.peer.Load() == nil {
		host, port := c.remote()
		id := diagnose.Identity{Host: host, Agent: agent}
		if use := c.certificate; use != nil {
			id.User, id.Serial = use.Name, use.Serial
		}
		c.peer.CompareAndSwap(nil, s.recorder.NewPeer(id, port))
	}
	return c.peer.Load()
}

// describe fills in the fields of r that say who has made the call.
func (t *countingTransport) describe(r *diagnose.Request) {
	c := t.call
	// The gRPC and HTTP transports have already called peerOf with the client's real agent, and the
	// first agent stays. So the name given here takes effect only for calls from the status page.
	r.Peer = c.server.peerOf(c.conn, "flotilla status page")
	r.Login = t.login
}

// recordMessage counts a message that has arrived on a call that blocks by design, such as a watch.
// Such a call may last for days, so it is counted while it runs and not at its end.
func (t *countingTransport) recordMessage(size int) {
	counts := diagnose.Counts{Other: 1, ReceivedBytes: int64(size)}
	if t.method.kind == watchKind {
		counts.Other, counts.Watches = 0, 1
	}
	t.recordProgress(counts)
}

// recordProgress adds counts to the client's record during a call that blocks by design. It also
// adds the bytes that the call has sent since they were last recorded.
func (t *countingTransport) recordProgress(counts diagnose.Counts) {
	counts.SentBytes = t.sent.Swap(0)
	if counts != (diagnose.Counts{}) {
		r := diagnose.Request{Counts: counts, Ended: time.Now()}
		t.describe(&r)
		t.call.keyspace.clients.Count(&r)
	}
}

// recordEnd counts a call that has ended with the gRPC status err, and records it if it was slow.
func (t *countingTransport) recordEnd(timing *diagnose.Timing, err error) {
	c, took := t.call, timing.Total()
	r := diagnose.Request{Ended: c.stopwatch.Began().Add(took)}
	t.describe(&r)
	var message []byte
	if t.hasRequest.Load() {
		message = t.request
	}

	// classify fills in the request's range of keys, and whether it is a get, a list or a write.
	t.method.kind.classify(message, &r)
	r.Keys = c.keysRead.Load()
	r.SentBytes = t.sent.Load()
	r.ReceivedBytes = int64(len(message))
	r.TimeUS = took.Microseconds()
	r.ExecutionUS = timing[diagnose.Execution].Microseconds()
	if err != nil {
		r.Failed = 1
	}

	c.keyspace.clients.Count(&r)
	r.Method = path.Base(t.method.name)
	// A large response may still be on its way to the client, and that time counts too.
	if t.download != nil && err == nil {
		c.server.recordAfterDownload(t.download, c.keyspace, r, *timing)
	} else if took >= t.slowThreshold() || c.timedOut(err) {
		c.server.recordSlow(c.keyspace, &r, timing, c.failureOf(err))
	}
}

// slowThreshold returns the duration from which the call counts as slow.
func (t *countingTransport) slowThreshold() time.Duration {
	if t.method.secret {
		return t.call.server.cfg.SlowRequest + hashGrace
	}
	return t.call.server.cfg.SlowRequest
}

// recordAfterDownload waits in the background until the download d has ended, and then records the
// request if it was slow. The download counts as time for sending.
func (s *Server) recordAfterDownload(d *download, k *keyspace, r diagnose.Request, timing diagnose.Timing) {
	// r refers to the request's buffer, and is needed after the call has ended. Detach copies what
	// r needs, so that the buffer does not stay in memory.
	r.Detach()
	d.whenFinished(func() {
		defer s.guard.Recover(k.id, panicLabelRequest, nil)
		now := time.Now()
		timing[diagnose.Sending] += now.Sub(r.Ended)
		r.Ended = now
		if timing.Total() >= s.cfg.SlowRequest {
			s.recordSlow(k, &r, &timing, "")
		}
	})
}

// recordSlow records a slow request. If this node has no replica with the keyspace's state, it has
// forwarded the request to another node. The time that was measured as the wait for the quorum is
// then shown as time for forwarding.
func (s *Server) recordSlow(k *keyspace, r *diagnose.Request, timing *diagnose.Timing, failure string) {
	if replica, _ := s.host.Replica(k.id); !replica.Condition.HasState() {
		timing[diagnose.Quorum], timing[diagnose.Forwarded] = 0, timing[diagnose.Quorum]
	}
	k.clients.Slow(r, timing, failure)
}

// timedOut reports whether a call has ended with err because the client's deadline or the server's
// has passed.
func (c *call) timedOut(err error) bool {
	if err == nil {
		return false
	}
	deadline, has := c.ctx.Deadline()
	if has && time.Until(deadline) < deadlineSlack {
		return true
	}
	return c.ctx.Err() == nil && errors.Is(err, rpctypes.ErrGRPCTimeout)
}

// failureOf returns the text by which the record of a slow request shows err. One of etcd's fixed
// errors is shown in full. Any other error is shown only by its gRPC code, because its text may
// quote the request.
func (c *call) failureOf(err error) string {
	switch s := status.Convert(err); {
	case err == nil:
		return ""
	case c.ctx.Err() != nil && c.timedOut(err):
		return context.DeadlineExceeded.Error()
	case strings.HasPrefix(s.Message(), etcdPrefix):
		return s.Message()
	default:
		return s.Code().String()
	}
}

// download is a large response on its way to the client. gRPC only queues a response, so the last
// byte may be written before or after the call has ended. download runs the function onFinish once
// both finish and whenFinished have been called, in either order.
type download struct {
	mu       sync.Mutex
	finished bool
	onFinish func()
}

// finish records that the response has been written or lost. It may be called more than once.
func (d *download) finish() {
	d.mu.Lock()
	after := d.onFinish
	d.finished, d.onFinish = true, nil
	d.mu.Unlock()
	if after != nil {
		after()
	}
}

// whenFinished arranges for f to be called once the response has been written or lost. If that has
// happened already, it calls f immediately.
func (d *download) whenFinished(f func()) {
	d.mu.Lock()
	finished := d.finished
	d.onFinish = f
	d.mu.Unlock()
	if finished {
		d.finish()
	}
}
