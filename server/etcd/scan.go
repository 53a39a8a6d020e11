package etcd

import (
	"errors"
	"time"

	"flotilla/mvcc/mvccwire"
)

// The size of an answer is not known in advance. So a read asks for a small one first, and takes a slot to ask for a larger one.
const (
	// smallAnswer is the size that needs no slot.
	smallAnswer = 64 << 10
	// A keyspace builds maxScans answers of up to scanAnswer at a time.
	maxScans   = 32
	scanAnswer = 8 << 20
	// A keyspace builds one larger answer at a time, and a node maxLargeScans.
	maxLargeScans = 4
	// scanTimeout is the extra time of a query that may read a whole keyspace.
	scanTimeout = 2 * time.Minute
)

// scan is read for a query that may visit many keys.
func (c *call) scan(query []byte, stale bool) ([]byte, error) {
	return holding(c.ctx, c.keyspace.scans, func() ([]byte, error) {
		if err := c.awaitReaders(); err != nil {
			return nil, err
		}
		return c.read(query, stale, scanTimeout)
	})
}

// readKey runs a Range of one key.
func (c *call) readKey(query []byte, stale bool) ([]byte, error) {
	if answer, err := c.read(mvccwire.Within(query, smallAnswer), stale, 0); err != nil || !tooLarge(answer) {
		return answer, err
	}
	return c.scan(query, stale)
}

// readKeys runs any Range, or a Txn that changes nothing.
func (c *call) readKeys(query []byte, stale bool) ([]byte, error) {
	if answer, err := c.scan(mvccwire.Within(query, scanAnswer), stale); err != nil || !tooLarge(answer) {
		return answer, err
	}
	return holding(c.ctx, c.keyspace.largeScans, func() ([]byte, error) {
		if err := c.awaitReaders(); err != nil {
			return nil, err
		}
		return holding(c.ctx, c.server.usage.largeScans, func() ([]byte, error) { return c.read(query, stale, scanTimeout) })
	})
}

func tooLarge(answer []byte) bool {
	_, err := mvccwire.ReadAnswer(answer)
	return errors.Is(err, mvccwire.ErrAnswerTooLarge)
}
