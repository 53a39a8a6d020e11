package mvcc

import (
	"bytes"
	"math"
	"slices"

	"flotilla/internal/admin/status/diagnose"
	"flotilla/mvcc/internal/tree"
)

const (
	// maxCountSteps limits the work of counting the sizes of all keys exactly. Reading one entry of
	// the keyspace's index counts as one step, and seeking to a key's history as seekSteps.
	maxCountSteps = 1 << 20
	seekSteps     = 4
	// prefixSamples is how many records are drawn if the sizes are estimated instead. It keeps the
	// standard error of a prefix's estimated size below 1 % of the keyspace's size.
	prefixSamples = 8192
	// prefixMemory is the memory, in bytes, that the query reserves for the keys of a sample and
	// for reading one large value.
	prefixMemory = 6 << 20
)

// LargestPrefixes lists the key prefixes that take the most space in the keyspace. It counts
// exactly if the index is small enough, and otherwise estimates from a sample of the records. meter
// limits its memory and processor time. It returns the same errors as QueryMetered.
//
// It is exported for package server/keyspaces.
func (m *Machine) LargestPrefixes(meter Meter) (diagnose.PrefixListing, error) {
	return m.largestPrefixes(meter, maxCountSteps, prefixSamples)
}

// largestPrefixes implements LargestPrefixes. It feeds keys and their sizes, in key order, to a
// diagnose.PrefixFinder, which groups them into rows. It reads through a draft, d, which is a
// private working copy of the keyspace's state. d.data has the keyspace's tables, and d.keys is the
// number of its keys.
//
// The size of a keyspace has two parts. Live data is the current version of each key. History is
// the replaced versions and the deletions that are not compacted yet. Three counters of bytes in d
// give the totals: written counts all records, obsolete those that have become history, and
// reclaimed the history that is compacted. For example, if they are 100, 60 and 20, the live data
// has 40 bytes, the history 40, and the whole keyspace 80.
//
// The exact count reads only the index, which has the size of each version of each key. It counts
// its steps in d.work, and gives up after maxSteps. The estimate reads a sample of the records,
// which hold the changes with their values. Both call d.step or d.yield as they go, so that the
// meter can pause or stop the query. If it stops the query, d.yieldErr has its error.
func (m *Machine) largestPrefixes(
	meter Meter,
	maxSteps int64,
	samples int,
) (listing diagnose.PrefixListing, err error) {
	err = m.read(func(d *draft) error {
		d.meter, d.isQuery = meter, true
		listing = diagnose.PrefixListing{Revision: d.Revision, TotalBytes: d.written - d.reclaimed}
		if err := d.requireScratch(min(prefixMemory, listing.TotalBytes)); err != nil {
			return err
		}
		finder := diagnose.NewPrefixFinder(listing.TotalBytes)
		// An empty keyspace has nothing to count. Otherwise try the exact count if the keys are few
		// enough. It gives up if their history is too long, and then the estimate is used.
		if listing.TotalBytes == 0 || (d.keys <= maxSteps && d.countPrefixes(finder, maxSteps)) {
			listing.Rows = finder.Rows()
		} else {
			listing.Rows, listing.Estimated = d.estimatePrefixes(samples), true
		}
		// Compacted history stays in the file until the background sweep has removed it. Until
		// then, part of the sample falls on such records and is discarded, so the estimate is less
		// precise.
		listing.Provisional = listing.Estimated && !d.sweep.reached(d.Compacted)
		if d.yieldErr != nil {
			d.data.Err = nil // the meter has stopped the query, and the file is not at fault
		}
		return d.yieldErr
	})
	return listing, err
}

// countPrefixes adds every key to finder, and reports whether that took no more than maxSteps.
func (d *draft) countPrefixes(finder *diagnose.PrefixFinder, maxSteps int64) bool {
	// Scan the table of keys, which has the latest version of each. Once keeps the scan from
	// filling the cache. The first byte of each entry's key is the table's number.
	keys := tree.Reader{Map: d.data.Map, Once: true}
	keys.Scan([]byte{tableKeys}, []byte{tableKeys + 1}, func(key, value []byte) bool {
		d.stepBytesRead(len(key))
		// A long key counts as several steps.
		d.work += 1 + int64(len(key)/maxHistoryKey)
		finder.Add(key[1:], d.usageOf(key[1:], readVersion(value), maxSteps))
		return d.work <= maxSteps && d.data.Err == nil
	})
	if d.data.Err == nil {
		d.data.Err = keys.Err
	}
	return d.work <= maxSteps
}

// usageOf returns how much a key adds to the keyspace's size. latest is the key's latest version,
// which may be a deletion. usageOf follows the rules of draft.indexVersion and draft.compact: a
// deletion counts until it is compacted, and a replaced version counts until the change that
// replaced it is compacted. It gives up once d.work exceeds maxSteps.
func (d *draft) usageOf(key []byte, latest version, maxSteps int64) diagnose.Usage {
	u := latest.liveUsage()
	// Skip the history if this key, or the whole keyspace, has none that is not compacted.
	if latest.revision <= d.Compacted || d.obsolete == d.reclaimed {
		return u
	}
	if !latest.exists() {
		u.Add(diagnose.Usage{Versions: 1, HistoryBytes: latest.size + recordOverhead})
	}

	// Walk the key's replaced versions, newest first. The walk ends with the first one at or below
	// the compact revision. That one still counts, as the key's value at the compact revision,
	// unless it is a deletion. d.key and d.value serve only as buffers for the two bounds of
	// the scan.
	d.work += seekSteps
	d.key = historyKey(d.key[:0], key, latest.position)
	d.value = historyKey(d.value[:0], key, position{})
	d.data.Scan(d.key, d.value, func(_, value []byte) bool {
		d.step()
		d.work++
		v := readVersion(value)
		if v.exists() || v.revision > d.Compacted {
			u.Add(diagnose.Usage{Versions: 1, HistoryBytes: v.size + recordOverhead})
		}
		return v.revision > d.Compacted && d.work <= maxSteps
	})
	return u
}

// liveUsage returns the live data of a key whose latest version is v. A deleted key has none.
func (v version) liveUsage() diagnose.Usage {
	if !v.exists() {
		return diagnose.Usage{}
	}
	return diagnose.Usage{Keys: 1, LiveBytes: v.size + recordOverhead}
}

// sampledRecord is one record of a sample. It stands for count records, whose total size is bytes.
// live says that it is the current version of an existing key, and not history.
type sampledRecord struct {
	key          []byte
	live         bool
	count, bytes float64
}

// sampleRecords returns a sample of the records that count towards the keyspace's size, sorted by
// key. A record's chance to be drawn grows with its size, and its weight is the number of records
// that it stands for. Drawing keys with equal chances would miss a few large values, or one key
// with a long history.
func (d *draft) sampleRecords(samples int) (sample []sampledRecord) {
	d.data.Sample(tableRecords, samples, d.yield, func(at, value []byte, weight float64) {
		r := readRecord(at, value)
		key := r.decode().Key
		latest := readVersion(d.peek(latestKey(d.key[:0], key)))
		// A record counts if it is newer than the compaction, or was its key's value at the compact
		// revision.
		if r.revision > d.Compacted || (!r.deleted && d.versionAt(key, latest, d.Compacted).position == r.position) {
			sample = append(sample, sampledRecord{
				key:   bytes.Clone(key[:min(len(key), diagnose.MaxLength)]),
				live:  !r.deleted && latest.position == r.position,
				count: weight,
				bytes: weight * float64(len(r.pair)+recordOverhead),
			})
		}
	})
	slices.SortFunc(sample, func(a, b sampledRecord) int { return bytes.Compare(a.key, b.key) })
	return sample
}

// estimatePrefixes returns the largest prefixes, as estimated from a sample of the records. The
// totals of live data and of history are known exactly, so it scales the sample to add up to them.
func (d *draft) estimatePrefixes(samples int) []diagnose.PrefixRow {
	sample := d.sampleRecords(samples)

	var sampledLive, sampledHistory float64
	for _, s := range sample {
		if s.live {
			sampledLive += s.bytes
		} else {
			sampledHistory += s.bytes
		}
	}
	liveScale := float64(d.written-d.obsolete) / sampledLive
	historyScale := float64(d.obsolete-d.reclaimed) / sampledHistory
	finder := diagnose.NewPrefixFinder(d.written - d.reclaimed)

	// A scaled count has a fraction, and the finder takes whole numbers. Carry each fraction over
	// to the next record, because the errors of rounding each count would add up.
	var carried float64
	for _, s := range sample {
		scale := historyScale
		if s.live {
			scale = liveScale
		}
		var count float64
		count, carried = math.Modf(carried + s.count*scale)
		size := int64(s.bytes * scale)
		if s.live {
			finder.Add(s.key, diagnose.Usage{Keys: int64(count), LiveBytes: size})
		} else {
			finder.Add(s.key, diagnose.Usage{Versions: int64(count), HistoryBytes: size})
		}
	}

	return d.correctEstimates(finder.Rows())
}

// correctEstimates corrects estimated rows where that is cheap, and drops the unreliable ones.
func (d *draft) correctEstimates(rows []diagnose.PrefixRow) []diagnose.PrefixRow {
	// No row can have more keys than the keyspace. For a row that stands for a single key, look up
	// that key's live data.
	for i := range rows {
		r := &rows[i]
		r.Keys = min(r.Keys, d.keys)
		if r.SingleKey {
			live := d.latest(r.Prefix).liveUsage()
			r.Keys, r.LiveBytes = live.Keys, live.LiveBytes
		}
	}

	// Drop the rows below 1 % of the size. Such a row may come from a single small key, which was
	// drawn by chance and weighted as if it were many.
	return slices.DeleteFunc(rows, func(r diagnose.PrefixRow) bool {
		return r.Bytes()*100 < d.written-d.reclaimed
	})
}
