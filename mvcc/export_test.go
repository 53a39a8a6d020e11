package mvcc

import (
	"os"

	"flotilla/internal/admin/status/diagnose"
)

// Load returns the store's open files, the machines that Tick visits, and the bytes that wait for
// a flush.
func (s *Store) Load() [3]int {
	return [3]int{s.pool.OpenFiles(), len(s.active) + len(s.woken), int(s.dirty.Load())}
}

func (s *Store) ReplaceSyncs(file func(*os.File) error, dir func(string) error) {
	s.pool.Sync, s.syncDir = file, dir
}

func (s *Store) LimitBatchResponses(n int) { s.batchResponses = n }

func (s *Store) LimitCachedCounts(gap, bytes int64) { s.counts.gap, s.counts.maxBytes = gap, bytes }

// CachedCountBytes adds up the memory of all cached counts.
func (s *Store) CachedCountBytes() (sum int64) {
	for list := range s.counts.lists {
		for _, k := range list.entries() {
			sum += k.memory()
		}
	}
	return sum
}

// Work returns the steps that a query is charged with.
func (m *Machine) Work(query []byte) (work int64) {
	_ = m.read(func(d *draft) error {
		defer func() { work = d.work }()
		return d.answerQuery(split(query))
	})
	return work
}

// Swept reports whether the file is rid of all compacted history.
func (m *Machine) Swept() bool {
	v := m.view.Load()
	return v.sweep.reached(v.Compacted)
}

// SweepSlice does a tick's share of the sweep, and no other maintenance.
func (m *Machine) SweepSlice() error {
	m.fileMu.Lock()
	defer m.fileMu.Unlock()
	m.plan.sweepGoal = m.stored.Compacted
	return m.advanceSweep()
}

// ReadBack has commits read back what they write, despite Options.NoSync.
func (s *Store) ReadBack() { s.pool.ReadBack = true }

// Live returns the bytes of the file that are no garbage.
func (m *Machine) Live() int64 { return m.view.Load().data.Stored.Live }

func (m *Machine) LargestPrefixesWithin(steps int64, samples int) (diagnose.PrefixListing, error) {
	return m.largestPrefixes(nil, steps, samples)
}

func (m *Machine) UsageOfAllKeys() (sum diagnose.Usage) {
	_ = m.read(func(d *draft) error {
		d.data.Scan([]byte{tableKeys}, []byte{tableKeys + 1}, func(key, value []byte) bool {
			sum.Add(d.usageOf(key[1:], readVersion(value), maxCountSteps))
			return true
		})
		return nil
	})
	return sum
}

// CachedBytes returns the memory of the cached nodes of all files.
func (s *Store) CachedBytes() int64 { return s.pool.CachedBytes() }

// DirtyBytes returns the bytes that wait for a flush. Unlike Load, it may be called beside Tick.
func (s *Store) DirtyBytes() int64 { return s.dirty.Load() }
