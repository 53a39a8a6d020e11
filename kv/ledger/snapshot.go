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

// An encoded state has the version (1 byte) and the number of accounts (8 bytes). Then follow, for
// each account in rising order, its name (8 bytes) and its balance (8 bytes).
const (
	stateHeadSize = 1 + 8
	stateItemSize = 8 + 8
)

// frozen is a read transaction. bbolt keeps the pages it sees unchanged while later
// transactions write.
type frozen struct {
	tx       *bbolt.Tx
	accounts *bbolt.Bucket // nil for none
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
	// bufio.NewWriterSize may return its argument if that is a bufio.Writer already. The wrapper
	// prevents this, so that w.Buffered below counts only bytes of this call.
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
	err := l.update(func(tx *bbolt.Tx) error {
		group, err := tx.CreateBucketIfNotExists(l.name)
		if err != nil {
			return err
		}
		if group.Bucket(next.bucket()) != nil {
			if err := group.DeleteBucket(next.bucket()); err != nil {
				return err
			}
		}
		_, err = group.CreateBucket(next.bucket())
		if err == nil && l.head == (head{}) { // a new ledger, which may have no stored head yet
			err = group.Put(headKey, l.head.bytes())
		}
		return err
	})
	if err != nil {
		return err
	}

	// Fill the spare bucket. Then delete the live one and write the new head, in one transaction.
	next.accounts, err = l.bringIn(next, bufio.NewReaderSize(state, bufferBytes))
	if err != nil {
		gone := l.update(func(tx *bbolt.Tx) error {
			return tx.Bucket(l.name).DeleteBucket(next.bucket())
		})
		return fmt.Errorf("restore the ledger as of %d: %w", at, errors.Join(err, gone))
	}

	err = l.update(func(tx *bbolt.Tx) error {
		group := tx.Bucket(l.name)
		if group.Bucket(l.head.bucket()) != nil {
			if err := group.DeleteBucket(l.head.bucket()); err != nil {
				return err
			}
		}
		return group.Put(headKey, next.bytes())
	})
	if err == nil {
		l.head = next
	}
	return err
}

// bringIn writes a state into the spare bucket and returns the number of accounts. It reads outside
// of transactions, because the stream may be slow and other groups write to the same file.
func (l *Ledger) bringIn(next head, r *bufio.Reader) (uint64, error) {
	start := make([]byte, stateHeadSize)
	if _, err := io.ReadFull(r, start); err != nil {
		return 0, cutOff(err)
	}

	count := binary.BigEndian.Uint64(start[1:])
	if start[0] != version || count > MaxAccounts {
		return 0, fmt.Errorf("version %d with %d accounts: this program reads version %d with %d at most",
			start[0], count, version, MaxAccounts)
	}

	last := make([]byte, 0, 8) // a copy, because the next batch overwrites the buffer
	batch := make([]byte, stateItemSize*min(count, restoreBatch))
	for left := count; left > 0; {
		items := batch[:stateItemSize*min(left, restoreBatch)]
		if _, err := io.ReadFull(r, items); err != nil {
			return 0, cutOff(err)
		}

		for item := range slices.Chunk(items, stateItemSize) {
			account, balance := item[:8], item[8:]
			if string(account) <= string(last) { // the first one is above the empty string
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

// cutOff turns io.EOF into io.ErrUnexpectedEOF.
func cutOff(err error) error {
	if errors.Is(err, io.EOF) {
		return io.ErrUnexpectedEOF
	}
	return err
}
