// Package catalog is a node's durable metadata, the bbolt file catalog.db: the node's identity, its count of starts, and what
// group 0 has agreed on: settings, topology, group table, routing, epoch, applied index.
//
// It hides bbolt and the file's records. Every change is one transaction. Versions, epoch, incarnation and applied index only
// rise. bbolt has no checksums on data pages, so each record has a CRC32C over its key and body, and a seal record lists all
// others.
//
// A Catalog is also the deterministic state machine of group 0: Apply takes committed commands, and nodes
// that applied the same commands hold the same state (View.Digest).
//
// Any goroutine may call any method. Reads (View) come from memory and never block. Changes come one at a time; after a
// commit that returned an error the catalog is halted, as the outcome on disk is unknown. So free space is checked
// first: without it a change is refused with wire.ErrNoSpace and may be repeated.
//
//	c, err := catalog.Open(filepath.Join(dir, "catalog.db"), catalog.Options{})
//	if !c.View().Born { err = c.Bootstrap(birth) }
//	incarnation, err := c.NextIncarnation()
//	results, err := c.Apply(last, commands) // group 0's commands, in log order
//	group := c.View().Routing.Of(key)
package catalog
