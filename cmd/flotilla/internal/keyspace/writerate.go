package keyspace

import (
	"fmt"
	"time"

	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/tenant/settings"
)

// Writes that wait for nearlyRefused may be too large for the rate, and for twice the rate too. At
// rateForAnyRequest, the largest that a keyspace can allow takes four seconds.
const (
	nearlyRefused     = 5 * time.Second
	rateForAnyRequest = 1 << 20
)

// addWriteRate adds the row about the write rate to t, the first table of "keyspace show". A
// keyspace without a rate has no such row.
func addWriteRate(t *shell.Table, k protocol.KeyspaceStatus, r ops.WriteRate) {
	if r.Limit == 0 {
		return
	}
	text := writeRateLimit().Format(r.Limit)
	if r.FromCluster {
		text += ", from the cluster"
	}
	if wait := meanWait(r); wait > 0 {
		text += fmt.Sprintf("; writes wait %.2f s", wait.Seconds())
	} else {
		text += "; no write waits"
	}
	if refused := k.Usage.Refused.Rate; refused > 0 {
		text += fmt.Sprintf("; %d refused", refused)
	}
	t.Row("write rate", text)
}

// writeRateAdvice says how to raise the write rate while it holds writes back, and is "" otherwise.
func writeRateAdvice(name string, r ops.WriteRate) string {
	if r.Limit == 0 || meanWait(r) == 0 {
		return ""
	}
	wanted := 2 * r.Limit
	if meanWait(r) >= nearlyRefused {
		wanted = max(wanted, rateForAnyRequest)
	}
	limit := writeRateLimit()
	higher := limit.Format(wanted)
	if _, isValid := limit.Amount(higher); !isValid {
		higher = limit.Format(settings.Unlimited)
	}
	return "The keyspace is at its write rate. To allow more:\n  flotilla keyspace set " + name + " write-rate " + higher
}

// meanWait returns how long the writes that were held back have waited. It is 0 if their waits add
// up to less than a second, as when a node's first write has waited for the leader's answer.
func meanWait(r ops.WriteRate) time.Duration {
	total := time.Duration(r.WaitUS) * time.Microsecond
	if total < time.Second {
		return 0
	}
	return total / time.Duration(max(r.Waits, 1))
}

func writeRateLimit() *settings.Limit { return settings.Keyspace.Find(settings.WriteRate).Limit }
