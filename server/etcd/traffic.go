package etcd

import (
	"sync"
	"sync/atomic"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"flotilla/internal/admin/status/diagnose"
	"flotilla/internal/util/latency"
	"flotilla/server/internal/activity"
)

// traffic counts the calls that the clients of one keyspace have made to this node. The keyspace's
// /metrics page shows the counts. The zero value is ready to use.
type traffic struct {
	// methods maps each *method that has been called to its *methodCounts. Entries are made on
	// first use, so a quiet keyspace takes next to no memory.
	methods sync.Map
	// proposing is the number of writes in progress. failed counts the writes that have ended
	// without an answer from the keyspace, for example by a timeout.
	proposing atomic.Int64
	failed    atomic.Uint64
}

// methodCounts counts the calls of one method.
type methodCounts struct {
	started atomic.Uint64
	handled [codes.Unauthenticated + 1]atomic.Uint64 // by status code
	took    latency.Histogram
}

// countingTransport wraps the transport of a call whose keyspace is known, and counts what passes
// through it. The transport is what carries the call's messages, over gRPC or HTTP. Messages count
// with their size as protobuf, whatever the transport. The call is counted in three places:
//   - counts has the calls of this method, for the keyspace's /metrics.
//   - meter has the keyspace's bytes, connections and refusals on this node.
//   - The records of clients (clients.go) say who causes the load, and which requests were slow.
//     For the latter, the call's stopwatch measures the time of each stage, such as Receiving.
//
// A method is long-lived if its calls can last for as long as the client likes, as every stream
// can. It "blocks" if it also takes long by design, like a watch and unlike a streamed range. A
// call that blocks is added to the records of clients as it goes (recordMessage, recordProgress).
// Any other is added once, at its end (recordEnd).
type countingTransport struct {
	transport
	method *method
	call   *call
	meter  *activity.Meter
	counts *methodCounts

	// The remaining fields are for the records of clients. Some are atomic, because the handler of
	// a long-lived method may still run when the call ends.

	// login is the user who has logged in, if any.
	login string
	// request is the client's only message, for a method that does not block. It may be read once
	// hasRequest is set.
	request    []byte
	hasRequest atomic.Bool
	// sent counts the bytes that were sent but not yet added to the client's record.
	sent atomic.Int64
	// download tracks a large response until it has been written, which may be after the call has
	// ended. It is nil for small responses and for long-lived methods.
	download *download
}

// count begins to count c as a call of m, and replaces c's transport with a countingTransport. The
// caller must call end on the result.
func (c *call) count(m *method) *countingTransport {
	all := &c.keyspace.traffic
	counts, found := all.methods.Load(m)
	if !found {
		counts, _ = all.methods.LoadOrStore(m, new(methodCounts))
	}

	t := &countingTransport{
		transport: c.transport,
		call:      c,
		method:    m,
		meter:     c.keyspace.tenant.Meter,
		counts:    counts.(*methodCounts),
	}
	// Login is 0 if the user is named by a certificate, and has not logged in with a password.
	if c.caller != nil && c.caller.Login != 0 {
		t.login = c.caller.User
	}

	t.counts.started.Add(1)
	c.transport = t
	// The connection counts as one of this keyspace's from here on.
	c.conn.countIn(t.meter)
	return t
}

// end counts the outcome of the call. err is nil or a gRPC status. The call counts under the code
// that the client sees, which forClient may have changed.
func (t *countingTransport) end(err error) {
	code := status.Code(t.method.forClient(err, t.call.needsLeader))
	if int(code) >= len(t.counts.handled) {
		code = codes.Unknown
	}

	t.counts.handled[code].Add(1)
	// timing has the time that the call has spent in each stage.
	timing := t.call.stopwatch.Timing(&t.meter.Applying)
	t.counts.took.Observe(timing.Total())
	switch {
	case t.call.keyspace.group == nil:
		// The call is a login to a keyspace that does not exist, so there is no record of clients.
	case t.method.blocks():
		// Only the bytes that were sent since the last record remain to be added.
		t.recordProgress(diagnose.Counts{})
	default:
		t.recordEnd(&timing, err)
	}
	if err == nil {
		return
	}
	// If one of the server's limits has refused the call, count a refusal by that limit.
	if by := t.call.refusingLimit(err); by != "" {
		t.call.server.cfg.refused(t.meter, by)
	}
}

func (t *countingTransport) recv(limit int, admit admitFunc) ([]byte, error) {
	t.call.stopwatch.Enter(diagnose.Receiving)
	message, err := t.transport.recv(limit, admit)
	t.call.stopwatch.Enter(diagnose.Admission)
	t.meter.Received(len(message))
	switch {
	case err != nil:
	case t.method.blocks():
		t.recordMessage(len(message))
	default:
		t.request = message
		t.hasRequest.Store(true)
	}
	return message, err
}

func (t *countingTransport) send(message encoded, released func()) error {
	size := message.size()
	t.meter.Sent(size)
	unrecorded := t.sent.Add(int64(size))
	if !t.method.blocks() {
		t.call.stopwatch.Enter(diagnose.Sending)
	} else if unrecorded >= streamBatch {
		t.recordProgress(diagnose.Counts{})
	}
	// released is a callback for the moment when the message has been written or lost. Only a large
	// response has one. Wrap it, so that the time until then counts towards the duration of the
	// request.
	if released != nil && !t.method.isLongLived() {
		d, release := new(download), released
		t.download = d
		released = func() {
			release()
			d.finish()
		}
	}
	return t.transport.send(message, released)
}

// proposed records the end of a write. The caller has added 1 to t.proposing at its start.
func (t *traffic) proposed(err error) {
	t.proposing.Add(-1)
	if err != nil {
		t.failed.Add(1)
	}
}
