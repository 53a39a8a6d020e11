package mvcc

import "os"

// Load returns the store's open files, the machines that Tick visits, and the bytes that wait for a flush.
func (s *Store) Load() [3]int {
	return [3]int{s.pool.OpenFiles(), len(s.active) + len(s.woken), int(s.dirty.Load())}
}

func (s *Store) ReplaceSyncs(file func(*os.File) error, dir func(string) error) {
	s.pool.Sync, s.syncDir = file, dir
}

func (s *Store) LimitBatchAnswers(n int) { s.batchAnswers = n }
