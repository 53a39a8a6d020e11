package backup

import (
	"context"
	"fmt"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/keydigest"
	"flotilla/internal/util/phrase"
	"flotilla/internal/util/textutil"
	"flotilla/server/backup/bucket"
)

// settingsChange is what "backup configure" is about to do. Its guards compare the next settings
// with the present ones (was), and with the last ones for the location that next names. Those
// differ after a stop or a move.
type settingsChange struct {
	was, next catalog.Backup
	// meansUnencrypted says that --unencrypted is given.
	meansUnencrypted bool
	last             ops.LastSettings
	// lastErr says why last is not known.
	lastErr error
}

// askForLast sets c.last. A failure stops only a command that omits --keep, since another may be
// the one that repairs the backup.
func (c *settingsChange) askForLast(ctx context.Context, nodes ops.Sender) {
	c.last, c.lastErr = ops.ShowLastSettings.Call(ctx, nodes, ops.LocationOf(c.next))
	if c.lastErr != nil && c.goesTo(c.was.To, c.next.Endpoint) {
		// Only the nodes can tell whether two endpoints are one server, so assume that they are.
		c.last, c.lastErr = ops.LastSettingsOf(c.was), nil
		c.last.IsPresent, c.last.GoesOn = true, true
	}
}

// goesTo reports whether the next settings name that location, however they spell it.
func (c *settingsChange) goesTo(to, endpoint string) bool {
	next := bucket.Location{URL: c.next.To, Endpoint: c.next.Endpoint}
	return next.Canonical() == bucket.Location{URL: to, Endpoint: endpoint}.Canonical()
}

// endsEncryption reports whether the change would turn the encryption off, although the operator
// has not said so. Where the location has only another history, that is merely one of the costs.
func (c *settingsChange) endsEncryption() bool {
	isOwn := c.last.GoesOn || c.last.IsInherited
	wasEncrypted := len(c.was.Recipients) > 0 || c.last.LatestWasEncrypted || (c.last.Encrypted && isOwn)
	return wasEncrypted && c.forgetsKeys()
}

func (c *settingsChange) forgetsKeys() bool {
	return len(c.next.Recipients) == 0 && !c.meansUnencrypted
}

// costs describes what the change gives up.
func (c *settingsChange) costs() (costs []string) {
	if !c.was.IsZero() && !c.last.IsPresent {
		costs = append(costs, fmt.Sprintf(
			"the history of up to %s stays behind at %s: a restore finds it only with --from",
			formatSeconds(c.was.KeepSeconds),
			c.was.To,
		))
	}
	if c.lastErr != nil {
		costs = append(costs, connect.UnknownCost(c.lastErr)...)
	}
	costs = append(costs, c.retentionCosts()...)
	if c.last.Encrypted && c.forgetsKeys() {
		costs = append(costs, "the last backup at "+c.next.To+" was encrypted, and this one is not")
	}

	for _, earlier := range []ops.LastSettings{ops.LastSettingsOf(c.was), c.last} {
		for _, cost := range c.costsSince(earlier) {
			if !slices.Contains(costs, cost) {
				costs = append(costs, cost)
			}
		}
	}
	return costs
}

// retentionCosts describes what the next retention does to the history at its location.
func (c *settingsChange) retentionCosts() []string {
	last, next := formatSeconds(c.last.KeepSeconds), formatSeconds(c.next.KeepSeconds)
	lost := c.last.KeepSeconds - c.next.KeepSeconds
	switch {
	case c.last.GoesOn && c.last.KeepSeconds == 0:
		return []string{fmt.Sprintf(
			"the last --keep at %s is not known: any history beyond %s is deleted from the backup for good",
			c.next.To, next,
		)}
	case lost <= 0:
		return nil
	case c.last.GoesOn:
		return []string{fmt.Sprintf(
			"--keep falls from %s to %s: up to %s of every keyspace's history are deleted from the backup for good",
			last, next, formatSeconds(lost),
		)}
	}
	return []string{fmt.Sprintf("--keep falls from %s to %s for what is backed up from now on", last, next)}
}

// costsSince compares the interval and the keys with earlier settings.
func (c *settingsChange) costsSince(earlier ops.LastSettings) (costs []string) {
	if earlier.EverySeconds != 0 && c.next.EverySeconds > earlier.EverySeconds {
		costs = append(costs, fmt.Sprintf(
			"--every rises from %s to %s: a disaster can lose that much of a large group of kv",
			formatSeconds(earlier.EverySeconds),
			formatSeconds(c.next.EverySeconds),
		))
	}
	if dropped, all := keydigest.Dropped(earlier.Keys, c.next.Recipients); dropped > 0 && len(c.next.Recipients) > 0 {
		costs = append(costs, fmt.Sprintf(
			"%d of %s will not decrypt what is backed up from now on: keep the private keys for what is older",
			dropped,
			phrase.Plural(all, "key"),
		))
	}
	return costs
}

// stopCosts describes what is lost by ending the backup that has the settings was.
func stopCosts(was catalog.Backup) []string {
	if was.IsZero() {
		return nil
	}
	return []string{
		"no keyspace is backed up to " + was.To + " any more: what is written from now on cannot be restored",
	}
}

func formatSeconds(seconds int64) string {
	return textutil.FormatDuration(time.Duration(seconds) * time.Second)
}
