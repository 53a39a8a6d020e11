package hostsim

import (
	"bytes"
	"errors"
	"fmt"
	"strconv"
	"time"

	"flotilla/catalog"
	"flotilla/kv"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

const (
	// maxTries is how often an operation is tried. After that its outcome stays unknown, and the
	// client begins a new session.
	maxTries = 60
	// callTimeout bounds one try.
	callTimeout = 4 * time.Second
)

// errDeadline is the error of a request that timed out.
var errDeadline = errors.New("deadline")

// client is a simulated client of one group. It runs one operation at a time, such as a put, and
// retries it at other nodes until its outcome is known. This file has the clients of the groups
// that run package kv, and the client of group 0, which acts as the operator. The requests of a
// keyspace's clients are in keyclient.go.
//
// An operation passes through these methods of Sim:
//
//  1. beginOperation draws the operation at random.
//  2. send makes one try, and schedules its arrival at a host.
//  3. request gives the try to the host's engine.
//  4. served takes the engine's answer, and schedules its arrival at the client.
//  5. endTry receives it there, and either begins another try or calls succeed.
//
// On the way, the answers go to the checkers in s.checks, and failIf fails the run if one of them
// objects.
//
// A run has two parts. In the first, faults happen, and busy phases alternate with idle ones. In
// the second the cluster heals (s.heal.begun): the faults stop, and each client must complete one
// final operation.
//
// s.plan has the settings of the run, and s.after schedules a function in simulated time. chance
// takes a probability in thousandths. s.rate(n) is n while faults happen, and 0 once the
// cluster heals.
type client struct {
	id        int
	group     wire.GroupID
	home      wire.NodeID // the node to which it sends requests
	session   *session
	op        *operation // under way, nil for none
	finalDone bool       // its last operation, begun after the faults ended, has succeeded
}

// session numbers the writes of one client, or of several that write concurrently. By these
// numbers, package kv applies a repeated write only once.
type session struct {
	id   kv.SessionID // NoSession before it is opened
	last kv.Sequence
	open []kv.Sequence // the writes in progress, in rising order
}

// next returns the number for a new write, and records that the write is in progress.
func (s *session) next() kv.Sequence {
	s.last++
	s.open = append(s.open, s.last)
	return s.last
}

// opKind says what an operation does.
type opKind uint8

const (
	opOpen opKind = iota
	opPut
	opDelete
	opRead
	opStale
	opAdmin
	// opReadBack reads the client's own last write back, at any node. It waits until that node has
	// applied the write's log index, and then makes a stale read, which must see the write.
	opReadBack
)

// writesToKV reports whether the operation is a command of package kv.
func (k opKind) writesToKV() bool { return k == opOpen || k == opPut || k == opDelete }

// reads reports whether the operation is one of the three kinds of read.
func (k opKind) reads() bool { return k == opRead || k == opStale || k == opReadBack }

var opNames = [...]string{"open", "put", "delete", "read", "stale read", "administer", "follow"}

// operation is one read or write of a client. It may take several tries, but must take effect at
// most once.
type operation struct {
	id      int
	kind    opKind
	key     []byte
	session *session
	seq     kv.Sequence
	require kv.Precondition
	command []byte     // of opAdmin
	index   wire.Index // of opReadBack
	// minIndex is the latest revision of key that any client had seen when the operation began. For
	// linearizability, the answer must not be older than that.
	minIndex kv.Revision
	tries    int
	final    bool // begun after the faults ended, to prove that the group works
}

// try is one attempt at an operation: a request from the client c to the host h. The field number
// counts the tries of op, from 1.
type try struct {
	c        *client
	op       *operation
	number   int
	h        *host
	command  []byte
	minIndex kv.Revision // as operation.minIndex, but when the try was sent
	// sameHistory reports whether no recovery has discarded history since the try was sent.
	sameHistory func() bool
	caller      *int            // identifies the try to s.checks.callers
	call        *multiraft.Call // while the engine works on it
	clientLeft  bool            // the client has stopped waiting
	hasOutcome  bool            // the host has answered, or the try has timed out
	result      multiraft.Result
	err         error
}

// String names the try.
func (t *try) String() string {
	return fmt.Sprintf("client %d %s %s, operation %d try %d", t.c.id, opNames[t.op.kind], t.op.key, t.op.id, t.number)
}

// openClients makes the operator and the clients.
func (s *Sim) openClients() {
	// Client 0 is the operator. The others are dealt out to the data groups in turn.
	for id := range s.plan.Clients*s.plan.Groups + 1 {
		c := &client{id: id}
		if id > 0 {
			c.group = wire.GroupID((id-1)%s.plan.Groups + 1)
		}
		s.switchNode(c)
		c.session = &session{}
		// Four in ten clients share the session of an earlier client of the same group.
		if id > s.plan.Groups && chance(s.rng, 400) {
			c.session = s.clients[id-s.plan.Groups].session
		}
		s.clients = append(s.clients, c)
	}
	// Each group that may be created or imported later gets one client.
	for g := wire.GroupID(s.plan.Groups + 1); g < s.plan.groups(); g++ {
		s.clients = append(s.clients, &client{
			id:      len(s.clients),
			group:   g,
			home:    1,
			session: &session{},
		})
	}
}

// switchNode points a client at a random member of its group. In a run in which members change, it
// sometimes picks any node instead.
func (s *Sim) switchNode(c *client) {
	members := s.memberships[c.group].Members()
	membersChange := s.plan.ChangeInterval > 0 || s.plan.Managed
	if len(members) == 0 || (membersChange && chance(s.rng, s.rate(50))) {
		members = ids(s.hosts)
	}
	c.home = pick(s.rng, members...)
}

// beginPhase switches between the busy and the idle phase, and schedules the next switch.
func (s *Sim) beginPhase() {
	s.busy = !s.busy
	mean := s.plan.QuietMean
	if s.busy {
		mean = s.plan.BusyMean
		s.wakeClients()
	}
	s.after(between(s.rng, mean/2, mean*3/2), s.beginPhase)
}

// wakeClients starts the idle clients of data groups.
func (s *Sim) wakeClients() {
	for _, c := range s.clients[1:] {
		if c.op == nil && !s.heal.begun {
			s.after(between(s.rng, 0, s.plan.ThinkBusy), func() { s.beginOperation(c) })
		}
	}
}

// scheduleNext schedules a client's next operation, after a pause whose mean is ThinkBusy in a busy
// phase and ThinkIdle otherwise.
func (s *Sim) scheduleNext(c *client) {
	if s.heal.begun {
		return
	}
	mean := s.plan.ThinkIdle
	if (s.busy || s.now < s.busyUntil) && c.group != wire.MetadataGroup {
		mean = s.plan.ThinkBusy
	}
	s.after(between(s.rng, 0, 2*mean), func() { s.beginOperation(c) })
}

// startClients starts the clients of a new group.
func (s *Sim) startClients(g wire.GroupID) {
	for _, c := range s.clients {
		if c.group == g && c.op == nil {
			s.scheduleNext(c)
		}
	}
}

func (s *Sim) clientDelay() time.Duration {
	return between(s.rng, 50*time.Microsecond, 2*time.Millisecond)
}

// beginOperation has an idle client begin an operation.
func (s *Sim) beginOperation(c *client) {
	if c.op != nil {
		return
	}
	if s.groupStates[c.group] != groupLive {
		return // startClients starts it once the group exists
	}

	s.operations++
	op := &operation{id: s.operations, session: c.session, final: s.heal.begun}
	c.op = op
	if s.isKeyspace(c.group) {
		s.keyspaceRequest(c)
		return
	}

	s.drawKVOperation(c, op)
	s.nextTry(c)
}

// drawKVOperation fills in op at random, for a client of kv or for the operator. A final operation
// of kv is always a put, since it must prove that the group takes writes.
func (s *Sim) drawKVOperation(c *client, op *operation) {
	switch n := s.rng.IntN(100); {
	case c.group == wire.MetadataGroup:
		op.kind, op.command = opAdmin, s.drawAdminCommand()
	case c.session.id == kv.NoSession:
		op.kind = opOpen
	case n < 50 || op.final:
		op.kind = opPut
	case n < 58:
		op.kind = opDelete
	case n < 88:
		op.kind = opRead
	default:
		op.kind = opStale
	}

	if c.group != wire.MetadataGroup {
		op.key = s.randomKey()
		op.minIndex = s.checks.registers[c.group].MinIndex(op.key)
	}
	if op.kind == opPut || op.kind == opDelete {
		op.seq = op.session.next()
		if op.kind == opPut && !op.final && chance(s.rng, 150) {
			op.require = kv.AtRevision(op.minIndex)
		}
	}
}

// randomKey returns a random key.
func (s *Sim) randomKey() []byte { return []byte{'k', byte('0' + s.rng.IntN(s.plan.Keys))} }

// drawAdminCommand returns a random command for group 0.
func (s *Sim) drawAdminCommand() []byte {
	// In a run with a disaster, which loses voters permanently (plan.Lost), only change an address.
	// Draining a node would leave the data groups too few voters.
	if s.plan.Lost > 0 {
		return catalog.MoveNode{ID: 1, Addr: fmt.Sprint("node1:", s.rng.IntN(1000))}.Append(nil)
	}
	if s.plan.Managed {
		// In a managed run, stewards place the groups' replicas, as they do in a real cluster.
		return s.drawDrainOrActivate()
	}
	id := wire.NodeID(1 + s.rng.IntN(s.plan.Nodes))
	if chance(s.rng, 500) {
		return catalog.SetNodeState{ID: id, State: catalog.NodeDraining}.Append(nil)
	}
	return catalog.SetNodeState{ID: id, State: catalog.NodeActive}.Append(nil)
}

// nextTry makes the next try of the client's operation. Sometimes it makes two, at different nodes.
func (s *Sim) nextTry(c *client) {
	s.send(c)
	if chance(s.rng, s.rate(20)) && c.op.kind.writesToKV() {
		s.switchNode(c)
		s.send(c)
	}
}

// send builds the command for the client's operation, and schedules its arrival at the client's
// node and its timeout.
func (s *Sim) send(c *client) {
	op := c.op
	op.tries++
	t := &try{c: c, op: op, number: op.tries, h: s.hostFor(c), sameHistory: s.sameHistory(c.group)}
	switch op.kind {
	case opOpen:
		t.command = kv.AppendCommand(nil, &kv.Command{Op: kv.OpOpen})
	case opPut, opDelete:
		cmd := kv.Command{
			Op:       kv.OpPut,
			Session:  op.session.id,
			Sequence: op.seq,
			// The session's writes before the oldest open one will not be repeated.
			Acked:   op.session.open[0],
			Require: op.require,
			Key:     op.key,
		}
		if op.kind == opDelete {
			cmd.Op = kv.OpDelete
		} else {
			cmd.Value = s.putValue(op)
		}
		t.command = kv.AppendCommand(nil, &cmd)
	case opAdmin:
		t.command = op.command
	default:
		t.command = kv.AppendGet(nil, op.key)
		t.minIndex = s.checks.registers[c.group].MinIndex(op.key)
	}
	s.tracef("%v to node %d", t, t.h.id)
	t.h.afterInAnyIncarnation(s.clientDelay(), func() { s.request(t.h, t) })
	s.after(callTimeout+5*time.Millisecond, func() { s.timeOut(t) })
}

// putValue returns the value for a put: the operation's id and the try's number, as in "17.2". So
// each try has a command of its own. Now and then a space and padding follow.
func (s *Sim) putValue(op *operation) []byte {
	v := strconv.AppendInt(make([]byte, 0, 16), int64(op.id), 10)
	v = strconv.AppendInt(append(v, '.'), int64(op.tries), 10)
	if chance(s.rng, 20) {
		v = append(append(v, ' '), bytes.Repeat([]byte{'.'}, s.rng.IntN(3000))...)
	}
	return v
}

// request hands a try to the engine of its host, and arranges for served to get the answer.
func (s *Sim) request(h *host, t *try) {
	// Treat a forked host like one that is down. A host is forked if it was given up as lost in a
	// disaster, and the survivors have recovered the group without it.
	if !h.up || (t.c.group != wire.MetadataGroup && h.forked(t.c.group)) {
		s.after(s.clientDelay(), func() { s.endTry(t) }) // the connection is refused
		return
	}

	t.caller = s.checks.callers.Requested(t.String)
	h.tries = append(h.tries, t)
	call := s.submitTry(h, t)
	if !t.hasOutcome {
		// Keep the call, so that the timeout can abandon it. For opReadBack, the wait may have
		// ended already, and queryAfterWait has then put the query into t.call. Do not overwrite
		// that.
		if t.call == nil {
			t.call = call
		}
		h.after(callTimeout, func() { s.leaveTry(h, t) })
	}
	s.scheduleDueWork(h)
}

// submitTry calls the method of h's engine that fits the try's operation. The engine may answer
// before submitTry returns.
func (s *Sim) submitTry(h *host, t *try) *multiraft.Call {
	g, kind := t.c.group, t.op.kind
	// The sabotage staleReads is a deliberate bug that the checkers must notice: it answers
	// linearizable reads as stale ones.
	if kind == opRead && s.plan.sabotage == staleReads {
		kind = opStale
	}

	onValue := func(value []byte, err error) { s.served(h, t, multiraft.Result{Value: value}, err) }
	switch kind {
	case opStale:
		return h.stepper.QueryStale(g, t.command, onValue)
	case opReadBack:
		return h.stepper.Wait(g, t.op.index, func(err error) {
			if err != nil {
				onValue(nil, err)
				return
			}
			s.queryAfterWait(h, t, onValue)
		})
	case opRead:
		s.stats.Reads++
		return h.stepper.Query(g, t.command, onValue)
	default:
		s.stats.Writes++
		return s.proposeChecked(h, g, t.command, func(r multiraft.Result, err error) { s.served(h, t, r, err) })
	}
}

// queryAfterWait is the second half of opReadBack. The wait for the write's index has ended, so it
// checks that h has really applied that index, and makes the stale read.
func (s *Sim) queryAfterWait(h *host, t *try, onValue func([]byte, error)) {
	g := t.c.group
	if applied := h.watchers[g].Applied(); applied < t.op.index {
		s.failIf("watchers", fmt.Errorf("node %d: a wait for %d of group %d ends at %d", h.id, t.op.index, g, applied))
	}
	query := h.stepper.QueryStale(g, t.command, onValue)
	if !t.hasOutcome {
		t.call = query
	}
}

// leaveTry tells h's engine that the try has timed out, if the engine is still working on it.
func (s *Sim) leaveTry(h *host, t *try) {
	if t.call != nil {
		t.call.Leave(errDeadline)
		s.scheduleDueWork(h)
	}
}

// served checks the engine's answer and sends it to the client.
func (s *Sim) served(h *host, t *try, r multiraft.Result, err error) {
	s.failIf("callers", s.checks.callers.Answered(t.caller))
	t.call = nil
	t.hasOutcome = true
	t.result, t.err = r, err
	h.tries = without(h.tries, t)
	code := wire.CodeOf(err)
	s.trace.words(uint64(t.op.id), uint64(t.number), uint64(code), uint64(r.Index), uint64(r.Term))
	s.tracef("node %d answers %v: index %d, %v", h.id, t, r.Index, err)
	switch {
	case err != nil && code == 0:
		s.failIf("outcomes", fmt.Errorf("%v is answered with an error without a code: %w", t, err))
	case t.op.kind.reads():
		// Reads are checked when the answer reaches the client.
	case h.forked(t.c.group), !t.sameHistory():
		// The answer belongs to a history that a recovery has discarded.
	case err == nil:
		s.failIf("imports", s.checks.imports.Acknowledged(t.c.group))
	}
	s.after(s.clientDelay(), func() { s.endTry(t) })
}

// timeOut ends a try with an unknown outcome, unless the client has had its answer.
func (s *Sim) timeOut(t *try) {
	if !t.clientLeft {
		t.err = &wire.Error{Code: wire.CodeUnknownOutcome, Detail: "no answer"}
		t.hasOutcome = true
		s.endTry(t)
	}
}

// endTry handles the end of a try at the client. If t.hasOutcome is false, the connection was
// refused or lost. After a failure the client tries again at another node, or gives up.
func (s *Sim) endTry(t *try) {
	c, op := t.c, t.op
	if t.clientLeft || c.op != op {
		return
	}

	t.clientLeft = true
	if t.hasOutcome && t.err == nil {
		c.op = nil
		s.succeed(t)
		// succeed may have begun another operation, which reads the write back.
		if c.op == nil {
			s.scheduleNext(c)
		}
		return
	}
	if !t.hasOutcome || wire.CodeOf(t.err) == wire.CodeUnknownOutcome {
		s.stats.Unknown++
	}
	if op.tries > 1 {
		s.stats.Repeated++
	}

	if op.tries >= maxTries || s.groupStates[c.group] == groupDeleted {
		s.stats.Unanswered++
		s.tracef("client %d gives up on operation %d", c.id, op.id)
		s.abandon(c)
		return
	}

	s.switchNode(c)
	s.after(between(s.rng, 10*time.Millisecond, 800*time.Millisecond), func() {
		if c.op != nil {
			s.nextTry(c)
		}
	})
}

// abandon gives up on an operation with an unknown outcome. It replaces the session, whose state is
// unknown too, in every client that shares it.
func (s *Sim) abandon(c *client) {
	fresh, old := &session{}, c.op.session
	for _, o := range s.clients {
		if o.session == old {
			o.session = fresh
		}
	}
	c.op = nil
	s.scheduleNext(c)
}

// succeed checks the answer to a try that has succeeded.
func (s *Sim) succeed(t *try) {
	c, op := t.c, t.op
	switch op.kind {
	case opRead, opStale, opReadBack:
		s.checkReadAnswer(t)
		return
	case opAdmin:
		s.stats.Metadata++
		c.finalDone = op.final
		return
	}

	r, err := kv.DecodeResult(t.result.Value)
	if s.failIf("machines", err) {
		return
	}

	// registers checks each key of the group for linearizability.
	registers := &s.checks.registers[c.group]
	s.stats.Acknowledged++
	op.session.open = without(op.session.open, op.seq)
	switch {
	case op.kind == opOpen:
		if op.session.id == kv.NoSession { // else a client that shares the session has opened it
			op.session.id = r.Session
		}
	case r.Status == kv.StatusOK:
		s.failIf("registers", registers.Wrote(op.key, op.minIndex, r.Revision))
		c.finalDone = op.final
		if !op.final && !s.chaseWrite(t) && chance(s.rng, 200) {
			s.readOwnWrite(t, r.Revision)
		}
	case r.Status == kv.StatusConflict && r.Revision > 0:
		// A failed precondition reports the key's revision, or 0 if the key is absent. So it is
		// checked like a read.
		s.stats.Conflicts++
		s.failIf("registers", registers.Found(op.key, op.minIndex, r.Revision, nil))
	case r.Status == kv.StatusConflict, r.Status == kv.StatusNotFound:
		s.failIf("registers", registers.NotFound(op.key, op.minIndex))
	default:
		s.failIf("sessions", fmt.Errorf("%v is answered with status %d", t, r.Status))
	}
}

// readOwnWrite has a client read its own write on any node.
func (s *Sim) readOwnWrite(t *try, revision kv.Revision) {
	s.operations++
	c := t.c
	c.op = &operation{
		id:       s.operations,
		kind:     opReadBack,
		key:      t.op.key,
		index:    t.result.Index,
		minIndex: revision,
	}
	s.switchNode(c)
	s.nextTry(c)
}

// checkReadAnswer checks the answer to a client's read.
func (s *Sim) checkReadAnswer(t *try) {
	g, key := t.c.group, t.op.key
	switch t.op.kind {
	case opRead:
		s.stats.ReadsOK++
		s.checkRead(g, key, t.minIndex, t.result.Value)
	case opReadBack:
		s.stats.Followed++
		s.checkRead(g, key, t.op.minIndex, t.result.Value)
	case opStale:
		s.stats.Stale++
		item, ok, err := kv.DecodeValue(t.result.Value)
		if err == nil && ok {
			err = s.checks.registers[g].Stale(key, item.Revision, item.Value)
		}
		s.failIf("registers", err)
	}
}

// checkRead checks that a read of key is not older than minIndex.
func (s *Sim) checkRead(g wire.GroupID, key []byte, minIndex kv.Revision, value []byte) {
	registers := &s.checks.registers[g]
	item, ok, err := kv.DecodeValue(value)
	switch {
	case err != nil:
	case ok:
		err = registers.Found(key, minIndex, item.Revision, item.Value)
	default:
		err = registers.NotFound(key, minIndex)
	}
	s.failIf("registers", err)
}
