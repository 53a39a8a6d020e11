package logstore

import (
	"sync/atomic"

	bolt "go.etcd.io/bbolt"

	"flotilla/raft/logstore/boltfile"
	"flotilla/raft/wire"
)

// Stats counts since Open.
type Stats struct {
	// Commits that succeeded. Journalled of them went to the journal, the others straight to bbolt.
	Commits    uint64
	Journalled uint64
	// Transactions of bbolt that succeeded.
	Transactions uint64
	// Fdatasyncs is one for each journalled commit, one each time a journal grows, and two for each
	// transaction.
	Fdatasyncs uint64
	// BlobBytes is what the blobs of those commits hold.
	BlobBytes uint64
	// PageWrites is the number of bbolt's writes, PageBytes what they wrote, meta pages included.
	PageWrites uint64
	PageBytes  uint64
	// Generations is the number of log files (segments) in use now, FileBytes what they occupy.
	Generations int
	FileBytes   int64
}

// counters are the rising part of Stats.
type counters struct {
	commits, blobBytes, journalled, journalSyncs atomic.Uint64
	transactions, pageWrites, pageBytes          atomic.Uint64
}

// syncsPerTransaction: bbolt syncs the pages, then the meta page.
const syncsPerTransaction = 2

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

// LiveBytes returns what the entries of a group take in the log.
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
