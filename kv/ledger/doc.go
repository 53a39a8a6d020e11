// Package ledger is the example of a flotilla.Durable: accounts and transfers between them, kept in
// a bbolt file. Copy it to begin a machine of your own.
//
// The balances add up to the deposits after any crash. Each batch of commands is one transaction
// together with its index. A restored state is written beside the old one and replaces it in one
// transaction.
//
// A Book owns the file for all groups of a node; a Ledger is one group's machine. Open the book
// before the node and close it after:
//
//	book, err := ledger.Open("data/ledger.db")
//	host, err := flotilla.Open(ctx, flotilla.Config{
//		NewMachine: book.Machine,
//		Vet:        ledger.Vet,
//		...
//	})
//	...
//	host.Close(ctx)
//	book.Close()
//
// The example has two limits. bbolt has no checksums on its data, so bit rot in this file goes
// unnoticed; the log and snapshots have checksums. A full disk fails a transaction, which takes the
// replica out of service until the node restarts. A machine that checks for free space before it
// writes can return flotilla.ErrNoSpace instead.
package ledger
