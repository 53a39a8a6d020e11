package ledger

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"math"

	"go.etcd.io/bbolt"

	"flotilla"
)

var _ flotilla.Durable = (*Ledger)(nil)

// Ledger is the state machine for one group's accounts. An account is a number with a balance. A
// command either deposits an amount in an account, or transfers an amount between two. The accounts
// are kept in the Book, a bbolt file that all groups of a node share.
//
// The group has one bucket there. That bucket holds the head, a record with the applied index and
// the number of accounts, and a nested bucket with the balances. The nested bucket has one of two
// names, and head.bucket returns the one in use. Empty accounts are not stored, so that equal
// states encode to equal bytes.
type Ledger struct {
	book *Book
	name []byte // the name of the group's bucket
	head head   // a copy of the head that is on disk
	// fault is the error of a failed transaction. It stops all writes, because only a restart shows
	// what reached the disk.
	fault error
}

// Applied implements flotilla.Durable.
func (l *Ledger) Applied() flotilla.Index { return l.head.applied }

// Apply implements flotilla.StateMachine. It writes the batch's effects and its index in one
// transaction. Commands that arrive meanwhile form the next batch, so transactions stay few
// under load.
func (l *Ledger) Apply(batch []flotilla.Command) (results [][]byte, err error) {
	next := l.head
	next.applied = batch[len(batch)-1].Index
	err = l.update(func(tx *bbolt.Tx) error {
		group, err := tx.CreateBucketIfNotExists(l.name)
		if err != nil {
			return err
		}

		accounts, err := group.CreateBucketIfNotExists(next.bucket())
		if err != nil {
			return err
		}

		s := txAccounts{Bucket: accounts, nonEmpty: next.accounts}
		for _, c := range batch {
			if err := Vet(c.Data); err != nil {
				return fmt.Errorf("command at %d: %w", c.Index, err)
			}
			results = append(results, s.execute(c.Data))
		}

		next.accounts = s.nonEmpty
		if s.err != nil {
			return s.err
		}
		return group.Put(headKey, next.bytes())
	})
	if err != nil {
		return nil, err
	}
	l.head = next
	return results, nil
}

// update runs a transaction, unless an earlier one has failed.
func (l *Ledger) update(change func(*bbolt.Tx) error) error {
	if l.fault != nil {
		return l.fault
	}
	l.fault = l.book.update(change)
	return l.fault
}

// txAccounts gives access to the accounts within a transaction. err is the first error of a write.
type txAccounts struct {
	*bbolt.Bucket
	// nonEmpty is the number of accounts that are not empty.
	nonEmpty uint64
	err      error
}

// execute applies the command c entirely or not at all. The result is one byte with the status,
// followed by a balance: the source's for a transfer, and the target's for a deposit.
func (s *txAccounts) execute(c []byte) []byte {
	// A command has one byte each for the version and the operation, and then three numbers of 8
	// bytes. from and to stay encoded, because they are the accounts' keys.
	op, from, to, amount := c[1], c[2:10], c[10:18], binary.BigEndian.Uint64(c[18:])
	if op == opDeposit {
		status := s.deposit(to, amount)
		return s.result(status, to)
	}
	status := s.transfer(from, to, amount)
	return s.result(status, from)
}

func (s *txAccounts) deposit(to []byte, amount uint64) Status {
	toBalance := balance(s.Bucket, to)
	if !s.canReceive(toBalance, amount) {
		return Full
	}
	s.set(to, toBalance, toBalance+amount)
	return Done
}

func (s *txAccounts) transfer(from, to []byte, amount uint64) Status {
	fromBalance := balance(s.Bucket, from)
	toBalance := balance(s.Bucket, to)
	if fromBalance < amount {
		return Short
	}
	if string(from) == string(to) {
		return Done // a transfer to the same account changes nothing
	}
	if !s.canReceive(toBalance, amount) {
		return Full
	}
	s.set(from, fromBalance, fromBalance-amount)
	s.set(to, toBalance, toBalance+amount)
	return Done
}

// canReceive reports whether an account with the balance has can take amount more. Its balance must
// not overflow, and it must not become one account too many.
func (s *txAccounts) canReceive(has, amount uint64) bool {
	if has > math.MaxUint64-amount {
		return false
	}
	opensAccount := has == 0 && amount > 0
	return !opensAccount || s.nonEmpty < MaxAccounts
}

// result encodes status, followed by the present balance of account.
func (s *txAccounts) result(status Status, account []byte) []byte {
	return binary.BigEndian.AppendUint64([]byte{byte(status)}, balance(s.Bucket, account))
}

func balance(accounts *bbolt.Bucket, of []byte) uint64 {
	if v := accounts.Get(of); v != nil {
		return binary.BigEndian.Uint64(v)
	}
	return 0
}

// set changes an account's balance from was to now.
func (s *txAccounts) set(account []byte, was, now uint64) {
	var err error
	if now == 0 {
		err = s.Delete(account)
	} else {
		err = s.Put(account, binary.BigEndian.AppendUint64(nil, now))
	}
	s.err = cmp.Or(s.err, err)
	if was == 0 && now > 0 {
		s.nonEmpty++
	}
	if was > 0 && now == 0 {
		s.nonEmpty--
	}
}

// Query implements flotilla.StateMachine. The request is the number of an account, and the answer
// is its balance. Both have 8 bytes.
func (l *Ledger) Query(request []byte) (answer []byte, err error) {
	if len(request) != 8 {
		return nil, fmt.Errorf("a request of %d bytes: AppendQuery makes one", len(request))
	}
	err = l.book.db.View(func(tx *bbolt.Tx) error {
		has := uint64(0)
		if accounts := l.accounts(tx); accounts != nil {
			has = balance(accounts, request)
		}
		answer = binary.BigEndian.AppendUint64(nil, has)
		return nil
	})
	return answer, err
}

// accounts returns the account bucket in use, or nil before the first command.
func (l *Ledger) accounts(tx *bbolt.Tx) *bbolt.Bucket {
	if group := tx.Bucket(l.name); group != nil {
		return group.Bucket(l.head.bucket())
	}
	return nil
}

// Close implements io.Closer. It is called when the replica has ended, and deletes its accounts.
// The Book keeps the file open.
func (l *Ledger) Close() error {
	return l.book.update(func(tx *bbolt.Tx) error {
		if tx.Bucket(l.name) == nil {
			return nil
		}
		return tx.DeleteBucket(l.name)
	})
}
