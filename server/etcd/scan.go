package etcd

import "time"

const (
	// maxScans bounds a keyspace's reads of many keys. It leaves half of the machine's concurrent queries to reads of one key.
	maxScans = 16
	// scanTimeout is the extra time of a query that may read a whole keyspace.
	scanTimeout = 2 * time.Minute
)

// scan is read for a query that may visit many keys. Its answer counts as a list, so a slow download holds up only further lists.
func (c *call) scan(query []byte, stale bool) ([]byte, error) {
	c.lists.Store(true)
	if err := c.awaitReaders(c.unreadLists()); err != nil {
		return nil, err
	}
	if err := c.keyspace.scans.Acquire(c.ctx, 1); err != nil {
		return nil, err
	}
	defer c.keyspace.scans.Release(1)
	return c.query(&c.keyspace.tenant.Share.Lists, query, stale, scanTimeout)
}
