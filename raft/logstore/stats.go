package logstore

import (
	"sync/atomic"

	bolt "go.etcd.io/bbolt"

	"flotilla/raft/logstore/boltfile"
	"flotilla/raft/wire"
)

// Stats says what the store has written since Open, and how large its files are now.
type Stats struct {
	// Commits counts the successful commits. Journalled of them went to the journal, the others
	// straight to bbolt.
	Commits    uint64
	Journalled uint64
	// Transactions counts bbolt's successful write transactions.
	Transactions uint64
	// Fdatasyncs is one for each journalled commit, one each time a journal grows, and two for each
	// transaction.
	Fdatasyncs uint64
	// BlobBytes is the total size of the successful commits, each of which is encoded as one blob.
	BlobBytes uint64
	// PageWrites is the number of bbolt's writes, and PageBytes the bytes that they wrote, meta
	// pages included.
	PageWrites uint64
	PageBytes  uint64
	// Generations is the number of log files (segments) in use now, and FileBytes their size.
	Generations int
	FileBytes   int64
}

// counters holds the running totals from which Stats is made.
type counters struct {
	commits, blobBytes, journalled, journalSyncs atomic.Uint64
	transactions, pageWrites, pageBytes          atomic.Uint64
}

// syncsPerTransaction is 2, because bbolt syncs the pages, then the meta page.
const syncsPerTransaction = 2

// transacted counts one successful bbolt transaction, and the pages that it has written.
func (c *counters) transacted(tx *bolt.TxStats) {
	c.transactions.Add(1)
	c.pageWrites.Add(uint64(tx.GetWrite()))
	// bbolt's figure lacks the meta page.
	c.pageBytes.Add(uint64(tx.GetPageAlloc()) + boltfile.PageSize)
}

// Stats returns the present counts.
func (s *Store) Stats() Stats {
	st := Stats{
		Commits: s.stats.commits.Load(), BlobBytes: s.stats.blobBytes.Load(),
		PageWrites: s.stats.pageWrites.Load(), PageBytes: s.stats.pageBytes.Load(),
		Journalled: s.stats.journalled.Load(), Transactions: s.stats.transactions.Load(),
	}
	st.Fdatasyncs = s.stats.journalSyncs.Load() + syncsPerTransaction*st.Transactions
	s.mu.RLock()
	defer s.mu.RUnlock()

	st.Generations = len(s.mu.segments)
	for _, seg := range s.mu.segments {
		if a := seg.source.active; a != nil {
			st.FileBytes += a.size() + a.backlog().journalBytes
		} else {
			st.FileBytes += seg.bytes
		}
	}
	return st
}

// LiveBytes returns the approximate size of the entries that the log of group id holds now.
func (s *Store) LiveBytes(id wire.GroupID) (sum int64) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if g := s.mu.groups[id]; g != nil {
		for i := range g.spans {
			sum += int64(g.spans[i].bytes)
		}
	}
	return sum
}
