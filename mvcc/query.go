package mvcc

import (
	"cmp"

	"flotilla/internal/format/etcdfield"
	"flotilla/mvcc/mvccwire"
	"flotilla/mvcc/state"
)

// Summary returns the keyspace's figures from memory.
func (m *Machine) Summary() mvccwire.Summary { return m.view.Load().summary() }

// AuthBytes returns the size of all users and roles, which state.MaxAuth bounds.
func (m *Machine) AuthBytes() int64 { return m.view.Load().authBytes }

// Query implements flotilla.StateMachine.
func (m *Machine) Query(request []byte) ([]byte, error) { return m.QueryConcurrent(request) }

// QueryConcurrent implements flotilla.ConcurrentQuerier. A bad request gets a refusal in its
// response, and no error.
func (m *Machine) QueryConcurrent(request []byte) (response []byte, err error) {
	return m.QueryMetered(request, nil)
}

// QueryMetered is QueryConcurrent within what meter allows. Besides the errors of the file, it
// returns ErrNoMemory and those of meter. A nil meter allows everything.
func (m *Machine) QueryMetered(request []byte, meter Meter) (response []byte, err error) {
	err = m.read(func(d *draft) error {
		d.meter = meter
		d.isQuery = true
		d.lastReadable = &m.lastReadable
		op, message := split(request)
		err := d.answerQuery(op, message)
		if err == nil {
			err = d.checkFencedQuery(op, message)
		}
		// The meter ends a query by setting d.data.Err, as a failed read would. Clear that, so that
		// Machine.read does not blame the file. Of the other errors, a refusal becomes the
		// response.
		if d.stopped != nil {
			d.data.Err = nil
			return d.stopped
		} else if _, refused := err.(mvccwire.Refusal); err != nil && !refused {
			return err
		}
		response = d.endResponse(err)
		return nil
	})
	if err != nil {
		return nil, err
	}
	return response, nil
}

// answerQuery runs a query. If the first run has only measured the response, because it was large
// or got no memory, answerQuery runs the query again with a buffer of that length.
func (d *draft) answerQuery(op mvccwire.Op, message []byte) error {
	limit := responseLimit(op, message)
	d.beginResponse(limit)
	if err := d.query(op, message); err != nil || d.skipped == 0 || d.data.Err != nil {
		return err
	}
	// The first run has left d.skipped bytes out. Allocate for the full length, and run again.
	length := d.length()
	d.out = nil
	if !d.grow(length + responseTail) {
		return ErrNoMemory
	}
	d.beginResponse(limit)
	if err := d.query(op, message); err != nil || d.skipped == 0 {
		return err
	}
	return ErrNoMemory // the response had its buffer, but a sort found no memory
}

// responseLimit returns the size that a query's response may have. A Range or Txn can lower it by
// mvccwire.Within.
func responseLimit(op mvccwire.Op, message []byte) int {
	if op != mvccwire.OpRange && op != mvccwire.OpTxn {
		return maxQueryResponse
	}
	var n [mvccwire.WithinField + 1]int64
	if mvccwire.Decode(message, n[:], nil) == nil && n[mvccwire.WithinField] > 0 {
		return int(min(n[mvccwire.WithinField], maxQueryResponse))
	}
	return maxQueryResponse
}

// query checks the caller's rights, and appends the answer to d.out.
func (d *draft) query(op mvccwire.Op, message []byte) error {
	if err := cmp.Or(d.identify(op, message), d.checkLinkedQuery(op, message)); err != nil {
		return err
	}
	switch op {
	case mvccwire.OpAuth:
		return d.serveAuth(message)
	case mvccwire.OpCredentials:
		return d.answerCredentials(message)
	case mvccwire.OpMayWrite:
		return d.answerMayWrite(message)
	case mvccwire.OpPermit:
		return d.answerPermit(message)
	case mvccwire.OpRange, mvccwire.OpRangeChunk:
		r, err := parseRange(message)
		if err == nil {
			err = d.permit(reading, r.span)
		}
		if err != nil {
			return err
		} else if op == mvccwire.OpRangeChunk {
			return d.rangeChunk(&r)
		}
		return d.rangeKeys(&r, d.countCached)
	case mvccwire.OpTxn:
		t, err := parseTxn(message, MaxTxnOps)
		if err != nil {
			return err
		} else if t.writes > 0 {
			return mvccwire.ErrMalformed
		} else if err := d.permitTxn(&t); err != nil {
			return err
		}
		return d.txn(&t)
	}

	// The requests of all other queries consist of numbers only.
	fields, err := parseNumbers(message)
	if err == nil {
		err = d.permitOther(op, fields)
	}

	switch {
	case err != nil:
		return err
	case op == mvccwire.OpLeaseInfo:
		withKeys := fields[etcdfield.LeaseTimeToLiveRequestKeys] != 0
		return d.leaseInfo(fields[etcdfield.LeaseTimeToLiveRequestID], withKeys)
	case op == mvccwire.OpMayRenew && d.Retired:
		return mvccwire.ErrRetired
	case op == mvccwire.OpMayRenew:
		d.answerRenewal(fields[etcdfield.LeaseKeepAliveRequestID])
	case op == mvccwire.OpLeases:
		return d.listLeases()
	case op == mvccwire.OpAlarm && fields[etcdfield.AlarmRequestAction] == alarmGet:
		return d.alarm(alarmGet, state.Alarm{Type: int32(fields[etcdfield.AlarmRequestAlarm])})
	case op == mvccwire.OpHash:
		return d.hash()
	case op == mvccwire.OpHashKV:
		return d.hashKV(fields[etcdfield.HashKVRequestRevision])
	case op == mvccwire.OpLinkInfo:
		d.out = append(d.out, d.Link...)
	case op == mvccwire.OpSummary:
		d.out = d.summary().Append(d.out)
	default:
		return mvccwire.ErrMalformed
	}
	return nil
}
