// Package limitadvice words the warnings for a keyspace whose clients come from elsewhere, and may
// send larger requests than it takes. Each warning says how to raise the limit.
package limitadvice

import (
	"cmp"
	"fmt"

	"flotilla/catalog"
	"flotilla/internal/admin/tenant/settings"
	"flotilla/internal/util/textutil"
	"flotilla/mvcc/etcdfile"
)

// sizeStep is what an estimated size is rounded up to.
const sizeStep = 512 << 10

// Limits are the limits on the size of a request and on the operations of a transaction.
type Limits struct {
	Bytes, TxnOps int64
	// Keyspace is the name for the command that raises a limit. If it is empty, the advice is to
	// raise the nodes' flags.
	Keyspace string
	// IsCopied says that a standby's declaration overwrites the keyspace's settings.
	IsCopied bool
}

// Of returns the limits of the named keyspace, which need not exist yet. bytes and txnOps are those
// of the nodes, and count unless it has its own.
func Of(v *catalog.View, keyspace string, bytes, txnOps int64) Limits {
	id, _ := v.Keyspace(keyspace)
	ownBytes, ownTxnOps := v.RequestLimitsOf(id)
	return Limits{Bytes: cmp.Or(int64(ownBytes), bytes), TxnOps: cmp.Or(int64(ownTxnOps), txnOps), Keyspace: keyspace}
}

// Excess returns a warning for each limit that the writes described by largest exceed. In largest,
// PairBytes is about one key with its value, and the other fields are about all puts of one
// revision.
//
// The data shows only what each revision has stored, and not the request that made it. That is a
// strong hint, but no proof. Nested transactions can put more keys than the limit on operations,
// and a put with ignore_value stores bytes that it does not send.
func (l Limits) Excess(largest etcdfile.Largest) (sentences []string) {
	needed := largest.RevisionBytes
	if needed <= settings.MaxRequestBytes {
		// A request also has its framing and its comparisons, so advise a sixteenth more.
		needed = min((needed+needed/16)/sizeStep*sizeStep+sizeStep, settings.MaxRequestBytes)
	}
	switch {
	case largest.PairBytes > l.Bytes:
		sentences = append(sentences, fmt.Sprintf("the data has a value of %d bytes with its key, %s",
			largest.PairBytes, l.BytesAdvice(needed)))
	case largest.RevisionBytes > l.Bytes:
		sentences = append(sentences, fmt.Sprintf("one transaction has put %d bytes, %s",
			largest.RevisionBytes, l.BytesAdvice(needed)))
	}
	if largest.RevisionPuts > l.TxnOps {
		sentences = append(sentences, fmt.Sprintf("one transaction has put %d keys, %s",
			largest.RevisionPuts, l.TxnOpsAdvice(largest.RevisionPuts)))
	}
	return sentences
}

// BytesAdvice returns the second half of a warning about requests of needed bytes.
func (l Limits) BytesAdvice(needed int64) string {
	text := fmt.Sprintf("and this cluster refuses requests over %s: %s",
		textutil.FormatSize(l.Bytes), l.raise(settings.RequestBytes, min(needed, settings.MaxRequestBytes)))
	if needed > settings.MaxRequestBytes {
		text += fmt.Sprintf(", which takes at most %s", textutil.FormatSize(settings.MaxRequestBytes))
	}
	return text
}

// TxnOpsAdvice returns the second half of a warning about transactions of needed operations.
func (l Limits) TxnOpsAdvice(needed int64) string {
	return fmt.Sprintf("and this cluster refuses transactions of over %d operations: %s",
		l.TxnOps, l.raise(settings.TxnOps, min(needed, settings.MaxTxnOps)))
}

// raise says how to raise a limit, by the name of its setting, to amount.
func (l Limits) raise(name string, amount int64) string {
	if l.Keyspace == "" {
		return "raise --etcd-" + name + " at every node"
	}
	where := ""
	if l.IsCopied {
		where = "a standby copies the setting, so at the source "
	}
	value := settings.Keyspace.Find(name).Limit.Format(amount)
	return fmt.Sprintf("%srun `flotilla keyspace set %s %s %s`", where, l.Keyspace, name, value)
}
