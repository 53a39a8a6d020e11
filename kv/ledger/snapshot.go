package ledger

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"

	"go.etcd.io/bbolt"

	"flotilla"
)

// A snapshot of a ledger is called a state. It begins with the format's version (1 byte) and the
// number of accounts (8 bytes). Then follow, for each account in rising order, its name (8 bytes)
// and its balance (8 bytes). An account with the balance 0 is not stored.
const (
	stateHeadSize = 1 + 8
	stateItemSize = 8 + 8
)

// frozen is a ledger's state at one moment, held by a read transaction. bbolt keeps the pages that
// the transaction sees unchanged while later transactions write.
type frozen struct {
	tx       *bbolt.Tx
	accounts *bbolt.Bucket // nil if the ledger has no bucket of accounts yet
	count    uint64
}

// Freeze implements flotilla.Snapshotter. It has nothing to flush, because every transaction is
// durable.
func (l *Ledger) Freeze() (flotilla.Frozen, error) {
	if l.fault != nil {
		return nil, l.fault
	}
	tx, err := l.book.db.Begin(false)
	if err != nil {
		return nil, err
	}
	return &frozen{tx: tx, accounts: l.accounts(tx), count: l.head.accounts}, nil
}

// Close implements flotilla.Frozen.
func (f *frozen) Close() error { return f.tx.Rollback() }

// WriteTo implements flotilla.Frozen.
func (f *frozen) WriteTo(to io.Writer) (int64, error) {
	// WriteTo must return how many bytes have reached the destination, which is those that w has
	// accepted minus those that it still buffers. bufio.NewWriterSize may return its argument if
	// that is a bufio.Writer already, and Buffered would then count earlier bytes too. Wrapping it
	// in a struct prevents that.
	w := bufio.NewWriterSize(struct{ io.Writer }{to}, bufferBytes)
	accepted, err := w.Write(binary.BigEndian.AppendUint64([]byte{version}, f.count))
	if f.accounts != nil && err == nil {
		err = f.accounts.ForEach(func(account, balance []byte) error {
			n, err := w.Write(append(append(w.AvailableBuffer(), account...), balance...))
			accepted += n
			return err
		})
	}
	if err == nil {
		err = w.Flush()
	}
	return int64(accepted - w.Buffered()), err
}

// Restore implements flotilla.Snapshotter. It replaces all accounts with those of state.
//
// A state may be too large for one transaction, yet a crash must leave either the old accounts or
// the new ones. So the group's bucket in the bbolt file has room for two account buckets, 0 and 1.
// The ledger's head, a small record, says which of them is live, and holds the applied index and
// the number of accounts. The other bucket is the spare.
//
// Restore fills the spare bucket in many transactions. One last transaction deletes the live bucket
// and stores the head that makes the spare one live. After an error in filling it, Restore deletes
// the spare bucket. After a crash, the next Restore does.
func (l *Ledger) Restore(at flotilla.Index, state io.Reader) error {
	// Begin with an empty spare bucket. next is the head that will make it live.
	next := head{applied: at, live: 1 - l.head.live}
	err := l.update(func(tx *bbolt.Tx) error { return l.createSpareBucket(tx, next) })
	if err != nil {
		return err
	}

	// Fill the spare bucket. Then delete the live one and write the new head, in one transaction.
	next.accounts, err = l.fillSpareBucket(next, bufio.NewReaderSize(state, bufferBytes))
	if err != nil {
		cleanupErr := l.update(func(tx *bbolt.Tx) error {
			return tx.Bucket(l.name).DeleteBucket(next.bucket())
		})
		return fmt.Errorf("restore the ledger as of %d: %w", at, errors.Join(err, cleanupErr))
	}

	err = l.update(func(tx *bbolt.Tx) error {
		group := tx.Bucket(l.name)
		if err := deleteIfExists(group, l.head.bucket()); err != nil {
			return err
		}
		return group.Put(headKey, next.bytes())
	})
	if err == nil {
		l.head = next
	}
	return err
}

// createSpareBucket makes an empty spare bucket, which next names. It replaces one that an earlier
// Restore has left.
func (l *Ledger) createSpareBucket(tx *bbolt.Tx, next head) error {
	group, err := tx.CreateBucketIfNotExists(l.name)
	if err != nil {
		return err
	}
	if err := deleteIfExists(group, next.bucket()); err != nil {
		return err
	}
	if _, err := group.CreateBucket(next.bucket()); err != nil {
		return err
	}
	if l.head == (head{}) { // a new ledger, which may have no stored head yet
		return group.Put(headKey, l.head.bytes())
	}
	return nil
}

func deleteIfExists(parent *bbolt.Bucket, name []byte) error {
	if parent.Bucket(name) == nil {
		return nil
	}
	return parent.DeleteBucket(name)
}

// fillSpareBucket reads a state from r, checks it, and writes it into the spare bucket, which next
// names. It returns the number of accounts. It reads each batch before it opens the transaction for
// it, because the stream may be slow and other groups write to the same file.
func (l *Ledger) fillSpareBucket(next head, r *bufio.Reader) (uint64, error) {
	start := make([]byte, stateHeadSize)
	if _, err := io.ReadFull(r, start); err != nil {
		return 0, unexpectedEOF(err)
	}

	count := binary.BigEndian.Uint64(start[1:])
	if start[0] != version || count > MaxAccounts {
		return 0, fmt.Errorf("version %d with %d accounts: this program reads version %d with %d at most",
			start[0], count, version, MaxAccounts)
	}

	last := make([]byte, 0, 8) // the previous account; copied, because batch is reused
	batch := make([]byte, stateItemSize*min(count, restoreBatch))
	for left := count; left > 0; {
		items := batch[:stateItemSize*min(left, restoreBatch)]
		if _, err := io.ReadFull(r, items); err != nil {
			return 0, unexpectedEOF(err)
		}

		for item := range slices.Chunk(items, stateItemSize) {
			account, balance := item[:8], item[8:]
			// last is empty at first, so the first account passes
			if string(account) <= string(last) {
				return 0, errors.New("accounts are out of order")
			}
			if binary.BigEndian.Uint64(balance) == 0 {
				return 0, errors.New("an account that has nothing")
			}
			last = append(last[:0], account...)
		}

		err := l.update(func(tx *bbolt.Tx) error {
			return fill(tx.Bucket(l.name).Bucket(next.bucket()), items)
		})
		if err != nil {
			return 0, err
		}
		left -= uint64(len(items) / stateItemSize)
	}

	if _, err := r.ReadByte(); err == nil {
		return 0, errors.New("the state has trailing bytes")
	} else if !errors.Is(err, io.EOF) {
		return 0, err
	}
	return count, nil
}

// fill stores items, which are encoded accounts in rising order. Each goes after the last, so bbolt
// is told to leave no room in its pages for insertions.
func fill(accounts *bbolt.Bucket, items []byte) error {
	accounts.FillPercent = 1
	for i := 0; i < len(items); i += stateItemSize {
		if err := accounts.Put(items[i:i+8], items[i+8:i+stateItemSize]); err != nil {
			return err
		}
	}
	return nil
}

// unexpectedEOF turns io.EOF into io.ErrUnexpectedEOF, for a state that ends too early.
func unexpectedEOF(err error) error {
	if errors.Is(err, io.EOF) {
		return io.ErrUnexpectedEOF
	}
	return err
}
