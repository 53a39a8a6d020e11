package mvcc

import "flotilla/mvcc/mvccwire"

func (d *draft) checkPut(p *putRequest) error {
	if p.lease != 0 {
		if _, found := d.lease(p.lease); !found {
			return mvccwire.ErrLeaseNotFound
		}
	}
	if (p.ignoreValue || p.ignoreLease) && !d.latest(p.key).exists() {
		return mvccwire.ErrKeyNotFound
	}
	return nil
}

// put carries out a request that has passed checkPut.
func (d *draft) put(p *putRequest) error {
	old, revision := d.latest(p.key), d.Revision+1
	kv := mvccwire.KeyValue{Key: p.key, Value: p.value, Lease: p.lease, CreateRevision: revision, ModRevision: revision, Version: old.count + 1}
	if old.exists() {
		kv.CreateRevision = old.created
	} else if p.ignoreValue || p.ignoreLease {
		return mvccwire.ErrKeyNotFound // the same transaction has deleted it
	}
	if p.ignoreValue {
		kv.Value = d.record(old.position).decode().Value
	}
	if p.ignoreLease {
		kv.Lease = old.lease
	}
	if p.withPrev && old.exists() {
		if err := d.answerPairs(2, []hit{{version: old}}); err != nil {
			return err
		}
	}
	d.change(old, kv)
	return nil
}

func (d *draft) deleteRange(r *deleteRequest) error {
	var hits []hit
	d.eachKey(r.span, d.now(), func(key []byte, v version) bool {
		hits = append(hits, hit{key, v})
		return true
	})
	d.out = mvccwire.AppendInt(d.out, 2, int64(len(hits)))
	if r.withPrev {
		if err := d.answerPairs(3, hits); err != nil {
			return err
		}
	}
	for _, h := range hits {
		d.change(h.version, mvccwire.KeyValue{Key: h.key})
	}
	return nil
}

// compact hides the history before revision and takes it off the size, with one lookup. The sweep removes it later.
func (d *draft) compact(revision int64) error {
	if revision == d.Compacted {
		return mvccwire.ErrCompacted
	}
	if err := d.checkRevision(revision); err != nil {
		return err
	}
	d.Compacted, d.reclaimed = revision, d.obsolete
	d.eachRecord(position{revision + 1, 0}, d.Revision, func(r record) bool {
		d.reclaimed = r.obsolete
		return false
	})
	return nil
}
