package settings

import (
	"fmt"
	"math"
	"strconv"
	"strings"

	"flotilla/catalog"
	"flotilla/internal/util/textutil"
)

// The names of the limits of a tenant (server/DESIGN.md#limits-of-a-tenant).
const (
	WriteRate    = "write-rate"
	TxnOps       = "max-txn-ops"
	RequestBytes = "max-request-bytes"
)

const (
	// MaxTxnOps and MaxRequestBytes are the most that a keyspace's state machine and log take.
	MaxTxnOps       = 1 << 16
	MaxRequestBytes = 4095 << 10
	// LockTxnOps is the size of the transaction with which a node serves Lock and Campaign.
	LockTxnOps = 3
	// maxWriteRate is more than a keyspace can write, and less than catalog.Never.
	maxWriteRate = 1 << 30
	// Unlimited is the amount of a limit that is off.
	Unlimited = math.MaxInt64
)

var (
	writeRateLimit = Limit{
		least: 16 << 10, most: maxWriteRate, isSize: true, suffix: "/s", canBeOff: true,
		field: func(w *catalog.GroupSettings) *uint64 { return &w.WriteRate },
	}
	txnOpsLimit = Limit{
		least: 1, most: MaxTxnOps,
		field: func(w *catalog.GroupSettings) *uint64 { return &w.MaxTxnOps },
	}
	requestBytesLimit = Limit{
		least: 1 << 10, most: MaxRequestBytes, isSize: true,
		field: func(w *catalog.GroupSettings) *uint64 { return &w.MaxRequestBytes },
	}
)

// Limit describes the values of a setting that bounds a tenant. A higher amount allows more.
//
// The field is 0 if the group has no value of its own. For a keyspace that reads "default", and for
// the cluster "off". A keyspace that is off, whatever the cluster has, stores catalog.Never.
type Limit struct {
	least, most int64
	// isSize says that the amount counts bytes. suffix follows its unit, and may be left out.
	isSize   bool
	suffix   string
	canBeOff bool
	field    func(*catalog.GroupSettings) *uint64
}

// Amount returns how much a value allows, which is Unlimited for "off". It reports false for
// "default", and for a value that is not valid.
func (l *Limit) Amount(value string) (amount int64, ok bool) {
	switch {
	case value == wordOff && l.canBeOff:
		return Unlimited, true
	case l.isSize:
		amount, ok = textutil.ParseSize(strings.TrimSuffix(value, l.suffix))
	default:
		var err error
		amount, err = strconv.ParseInt(value, 10, 64)
		ok = err == nil
	}
	return amount, ok && l.least <= amount && amount <= l.most
}

// Format returns the value that allows amount.
func (l *Limit) Format(amount int64) string {
	switch {
	case amount == Unlimited:
		return wordOff
	case l.isSize:
		return textutil.FormatSize(amount) + l.suffix
	}
	return strconv.FormatInt(amount, 10)
}

// Explain says why Amount refuses value. It names the known units, or else the valid amounts.
func (l *Limit) Explain(value string) string {
	if err := textutil.CheckSizeUnit(strings.TrimSuffix(value, l.suffix)); err != nil && l.isSize {
		return fmt.Sprintf("%v, as in %s", err, l.Format(1<<20))
	}
	text := fmt.Sprintf("from %s to %s", l.Format(l.least), l.Format(l.most))
	if l.canBeOff {
		text += ", or " + wordOff
	}
	return text
}

func (l *Limit) rangeInPage() string {
	return fmt.Sprintf("from `%s` to `%s`", l.Format(l.least), l.Format(l.most))
}

func (l *Limit) conversion(name string) conversion {
	set := func(_ *catalog.View, g *catalog.Group, value string) error { return l.set(name, g, value) }
	return conversion{l.show, set}
}

func (l *Limit) show(_ *catalog.View, g *catalog.Group) string {
	switch stored := *l.field(&g.Settings); stored {
	case 0:
		return unsetLimit(g)
	case catalog.Never:
		return wordOff
	default:
		return l.Format(int64(stored))
	}
}

func (l *Limit) set(name string, g *catalog.Group, value string) error {
	stored := l.field(&g.Settings)
	switch amount, ok := l.Amount(value); {
	case value == unsetLimit(g):
		*stored = 0
	case !ok && ScopeOf(g) == Cluster:
		return badRequest("%s %.40q: %s", name, value, l.Explain(value))
	case !ok:
		return badRequest("%s %.40q: %s, or %s", name, value, l.Explain(value), wordDefault)
	case amount == Unlimited:
		*stored = catalog.Never
	default:
		*stored = uint64(amount)
	}
	return nil
}

// unsetLimit returns the word for a limit for which g has no value of its own.
func unsetLimit(g *catalog.Group) string {
	if ScopeOf(g) == Cluster {
		return wordOff
	}
	return wordDefault
}
