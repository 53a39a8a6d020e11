package mvcc

import (
	"cmp"

	"flotilla"
	"flotilla/internal/format/etcdfield"
	"flotilla/internal/format/ownfield"
	"flotilla/mvcc/internal/tree"
	"flotilla/mvcc/mvccwire"
	"flotilla/mvcc/state"
)

// Limits on responses, in bytes. The text of mvccwire.ErrAnswerTooLarge names them.
const (
	maxQueryResponse = 1 << 30
	// Every replica must refuse the same commands, so changing this limit changes the format.
	maxCommandResponse = 64 << 20

	// Batches differ between replicas, so their size must not decide what is applied. Beyond
	// maxBatchResponses, a command takes effect, but its response is dropped if it is longer than
	// smallResponse.
	maxBatchResponses = 256 << 20
	smallResponse     = 1 << 10
)

// Apply implements flotilla.StateMachine. The changes are in memory when it returns, and reach the
// file later. It fails only if the file cannot be read or written, and has then changed nothing.
func (m *Machine) Apply(batch []flotilla.Command) ([][]byte, error) {
	return m.ApplyMetered(batch, nil)
}

// ApplyMetered is Apply within what meter allows. A command whose response gets no memory still
// takes effect, and is answered with ErrAnswerDropped. A nil meter allows everything.
func (m *Machine) ApplyMetered(batch []flotilla.Command, meter Meter) ([][]byte, error) {
	if len(batch) == 0 {
		return nil, nil
	}
	// If the unflushed changes have reached their memory limit, write them out first.
	if m.room() <= 0 {
		if err := m.flushBacklog(); err != nil {
			return nil, err
		}
	}
	// Try to apply the batch in memory. If its changes do not fit, apply it straight to the file.
	results, err := m.applyBatch(batch, meter, false)
	if err == errOverflow {
		return m.applyLarge(batch, meter)
	}
	return results, err
}

// applyBatch applies batch to a draft (a working copy of the state), publishes the draft as the
// next view (the immutable state that readers see), and then notifies the observers. If large is
// set, the changes go straight to the file. Only applyLarge may set it.
func (m *Machine) applyBatch(batch []flotilla.Command, meter Meter, large bool) ([][]byte, error) {
	m.writeMu.Lock()
	defer m.writeMu.Unlock()
	d, err := m.begin()
	if err != nil {
		return nil, err
	}
	defer d.end()

	before := d.Revision
	d.meter, d.progress = meter, &m.progress
	// Bound the memory that this batch may add to the recent layer, which holds the unflushed
	// changes. Beyond the limit, a large batch spills to the file, and any other ends with
	// errOverflow.
	d.overflow.limit = d.data.Recent.Bytes + overfullShare*m.store.options.FlushBytes
	d.overflow.base = d.data.Recent.Bytes
	d.overflow.minSpill = m.store.options.FlushBytes / minSpillPart
	if large {
		d.overflow.to = m.store
	}

	results := d.applyAll(batch, m.store.batchResponses)
	if large {
		m.commitLarge(d)
	}
	if d.data.Err != nil {
		m.forgetDraft()
		return nil, m.handleFileError(d.data.Stored.File, d.data.Err)
	}

	if err := m.publish(&view{head: d.head, data: d.data.Map, sweep: d.sweep}); err != nil {
		return nil, err
	}

	// This wakes the watches; see Observer.
	m.store.notifyApplied(m.group, before, d.Revision, d.leaseEvents)
	return results, nil
}

// forgetDraft frees the memory that the changes of a dropped draft take in the recent layer. No
// view shows those changes, so no limit accounts for them. The caller holds m.writeMu.
func (m *Machine) forgetDraft() {
	v := *m.view.Load()
	v.data.Recent.Trim()
	_ = m.publish(&v) // a machine that has failed holds no changes
}

// applyAll applies the commands in order, and returns a response for each. maxResponses bounds the
// bytes of all responses together. If the file fails, it returns nil and d.data.Err says why.
func (d *draft) applyAll(batch []flotilla.Command, maxResponses int) [][]byte {
	results := make([][]byte, len(batch))
	// The responses share one buffer. Its capacity is a guess, for short responses.
	d.out = make([]byte, 0, 24*len(batch))
	for i, c := range batch {
		d.beginResponse(maxCommandResponse)
		d.reportProgress()
		err := d.apply(c)
		if d.data.Err != nil {
			return nil
		}

		// In two cases the command keeps its effect, and only its response is replaced: a fenced
		// keyspace must not confirm a lease renewal, and a response may not fit in memory.
		if err == nil && d.refusesRenewal(c.Data) {
			err = mvccwire.ErrCorrupt
		} else if err == nil && d.dropsResponse(maxResponses) {
			err = mvccwire.ErrAnswerDropped
		}
		results[i] = d.endResponse(err)
		d.kept += int64(len(results[i]))
		d.applied, d.term = int64(c.Index), int64(c.Term)
	}
	return results
}

// dropsResponse reports whether the current response cannot be returned: either a part of it got no
// memory, or it would take the responses of the batch beyond maxResponses bytes.
func (d *draft) dropsResponse(maxResponses int) bool {
	overLimit := d.kept+int64(len(d.out)) > int64(maxResponses)
	return d.skipped > 0 || overLimit && len(d.out) > smallResponse
}

// apply carries out all of a command or nothing. Its error is a mvccwire.Refusal, which becomes the
// command's response.
func (d *draft) apply(c flotilla.Command) error {
	before, leaseEvents := d.head, len(d.leaseEvents)
	err := d.command(c)
	if err == nil {
		d.Revision = d.currentRevision()
	} else {
		// Roll the command back: the head (the counters and settings), the lease events and
		// the keys.
		d.head = before
		d.leaseEvents = d.leaseEvents[:leaseEvents]
		if d.data.Err == nil {
			d.data = tree.Reader{Map: d.beforeCommand()}
		}
		// A replayed change did not fit this keyspace. The link must remember that despite the
		// rollback.
		if reason, diverged := err.(divergence); diverged {
			err = d.recordDivergence(reason, c.Data)
		}
	}

	// Reset the per-command state, and update the NOSPACE alarm.
	d.changes = 0
	d.undo = d.undo[:0]
	d.overflow.before = nil
	d.updateAlarm(before.freeBytes(), err)
	return err
}

// command checks whether the caller and the keyspace's condition (retired, linked, corrupt) allow
// c, and carries it out. After an error it may leave changes behind, which apply reverts.
func (d *draft) command(c flotilla.Command) error {
	op, message := split(c.Data)
	if !isCommand(op) {
		return mvccwire.ErrMalformed
	}
	if err := d.identify(op, message); err != nil {
		return err
	}
	if op == mvccwire.OpRecover {
		return d.recover(message)
	}
	// A retired keyspace refuses clients' writes, unless the command is marked as an exception.
	if d.Retired && isClientWrite(op, message) {
		if _, marked := mvccwire.CutDespiteRetirement(message); !marked {
			return mvccwire.ErrRetired
		}
	}

	if err := d.checkLinkedCommand(op, message); err != nil {
		return err
	}
	if op == mvccwire.OpLink || op == mvccwire.OpReplay {
		return d.linkCommand(c)
	}
	if op == mvccwire.OpAuth { // Neither an alarm nor the quota keeps anybody from changing rights.
		return d.serveAuth(message)
	}
	// Under the CORRUPT alarm, only these four kinds of command are still carried out.
	if d.alarmed(alarmCorrupt) &&
		op != mvccwire.OpAlarm &&
		op != mvccwire.OpLeaseRenew &&
		op != mvccwire.OpSetQuota &&
		op != mvccwire.OpRetire {
		return mvccwire.ErrCorrupt
	}

	if op == mvccwire.OpPut || op == mvccwire.OpDeleteRange || op == mvccwire.OpTxn {
		// An exact command is checked against the quota again after each of its puts.
		d.exact = isExact(c.Data)
		return d.writeKeys(op, message)
	}

	// The requests of all other commands consist of numbers only. fields is indexed by protobuf
	// field number.
	fields, err := parseNumbers(message)
	if err != nil {
		return err
	}
	if err := d.permitOther(op, fields); err != nil {
		return err
	}

	switch op {
	case mvccwire.OpCompact:
		return d.compact(fields[etcdfield.CompactionRequestRevision])
	case mvccwire.OpLeaseGrant:
		return d.grant(fields[etcdfield.LeaseGrantRequestID], fields[etcdfield.LeaseGrantRequestTTL])
	case mvccwire.OpLeaseRevoke:
		return d.revoke(fields[etcdfield.LeaseRevokeRequestID])
	case mvccwire.OpLeaseRenew:
		d.renew(fields[etcdfield.LeaseKeepAliveRequestID])
	case mvccwire.OpLeaseExpire:
		// An expiry counts only if it entered the log in the term of the leader that decided on it.
		if term := flotilla.Term(fields[ownfield.ExpireTerm]); term != 0 && term != c.Term {
			return mvccwire.ErrLeaseNotFound
		}
		return d.expire(fields[ownfield.ExpireLease], uint64(fields[ownfield.ExpireStamp]))
	case mvccwire.OpAlarm:
		a := state.Alarm{
			Member: uint64(fields[etcdfield.AlarmRequestMemberID]),
			Type:   int32(fields[etcdfield.AlarmRequestAlarm]),
		}
		return d.alarm(fields[etcdfield.AlarmRequestAction], a)
	case mvccwire.OpSetQuota:
		if fields[ownfield.SetQuotaBytes] < 0 {
			return mvccwire.ErrMalformed
		}
		d.Quota = fields[ownfield.SetQuotaBytes]
	case mvccwire.OpRetire:
		d.Retired = fields[ownfield.RetireOn] != 0
	}
	return nil
}

// isClientWrite reports whether a client relies on the effect of a command. Nodes also propose the
// other commands on their own. One of those is a renewal of lease 0, which only marks a place in
// the log.
func isClientWrite(op mvccwire.Op, message []byte) bool {
	switch op {
	case mvccwire.OpPut, mvccwire.OpDeleteRange, mvccwire.OpTxn, mvccwire.OpLeaseGrant,
		mvccwire.OpLeaseRevoke, mvccwire.OpAuth:
		return true
	case mvccwire.OpLeaseRenew:
		n, _ := parseNumbers(message)
		return n[etcdfield.LeaseKeepAliveRequestID] != 0
	}
	return false
}

// writeKeys carries out a Put, DeleteRange or Txn.
func (d *draft) writeKeys(op mvccwire.Op, message []byte) error {
	switch op {
	case mvccwire.OpPut:
		return d.applyPut(message)
	case mvccwire.OpDeleteRange:
		r, err := parseDelete(message)
		if err != nil {
			return err
		}
		if err := d.permitDelete(&r); err != nil {
			return err
		}
		return d.deleteRange(&r)
	}

	t, err := parseTxn(message, MaxTxnOps)
	if err != nil {
		return err
	}
	if err := cmp.Or(d.permitTxn(&t), d.admit(t.cost)); err != nil {
		return err
	}
	return d.txn(&t)
}
