package ops

import (
	"fmt"

	"flotilla/internal/util/phrase"
	"flotilla/internal/util/textutil"
)

// ForceQuota is like SetQuota, but also lowers a quota below the keyspace's size.
var ForceQuota = NewCommand[QuotaRequest, None](Op{
	Name:   "keyspace quota --force",
	Action: "set quota of keyspace",
	Rights: Admins,
	Retry:  Idempotent,
	Audit:  LogChange,
})

// QuotaRequest is the request of ForceQuota. Quota is in bytes.
type QuotaRequest struct {
	Keyspace string `max:"text"`
	Quota    int64
}

// QuotaChange is a change of a keyspace's quota. Size is what the keyspace holds. All are in bytes.
type QuotaChange struct {
	Keyspace       string
	From, To, Size int64
}

// StopsWrites reports whether c lowers the quota below the size, which needs ForceQuota. A higher
// quota never does, even if the keyspace stays above it.
func (c QuotaChange) StopsWrites() bool { return c.To < c.From && c.To < c.Size }

// Refusal says why a change that StopsWrites is refused.
func (c QuotaChange) Refusal() string {
	return fmt.Sprintf("keyspace %s holds %s, so a quota of %s would stop its writes",
		c.Keyspace, phrase.Size(c.Size), textutil.FormatSize(c.To))
}

// Advice says what an operator can do about the Refusal.
func (c QuotaChange) Advice() string {
	return fmt.Sprintf("choose a larger one, or delete keys and compact first, "+
		"or stop the writes with `flotilla keyspace quota %s %s --force`", c.Keyspace, textutil.FormatSize(c.To))
}
