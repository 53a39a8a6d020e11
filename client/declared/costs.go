package declared

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"flotilla/internal/admin/status/survey"
	"flotilla/internal/admin/tenant/retention"
	"flotilla/internal/admin/tenant/settings"
)

// This file words the warnings of a Plan. Most are about costs. A change has a cost if the operator
// gives up redundancy, history or auditing by it, as when replication falls from 3 to 1. A plan
// lists its costs, so that they can be confirmed before it is carried out.

// warningSet collects the warnings of a plan. It groups equal ones, so that a warning that applies
// to a thousand keyspaces is shown once.
type warningSet struct {
	// texts are the distinct warnings about keyspaces, in order. keyspaces maps each to the
	// keyspaces that it applies to.
	texts     []string
	keyspaces map[string][]string
	// cluster has the warnings about the whole cluster.
	cluster []string
}

// add adds a warning about a keyspace, or about the cluster if keyspace is empty. It ignores an
// empty text.
func (w *warningSet) add(keyspace, text string) {
	if w.keyspaces == nil {
		w.keyspaces = map[string][]string{}
	}
	switch {
	case text == "":
		return
	case keyspace == "":
		w.cluster = append(w.cluster, "cluster: "+text)
		return
	case w.keyspaces[text] == nil:
		w.texts = append(w.texts, text)
	}
	w.keyspaces[text] = append(w.keyspaces[text], keyspace)
}

// sentences returns one sentence for each distinct warning, those about the cluster first.
func (w *warningSet) sentences() []string {
	all := w.cluster
	for _, text := range w.texts {
		all = append(all, survey.Names("keyspace", w.keyspaces[text])+": "+text)
	}
	return all
}

// toggleEffects has the warning for each change of a keyspace's fields "open" and "suspended". A
// key is the field's name and its new value. In the texts, Auth is etcd's own authentication with
// users and passwords.
var toggleEffects = map[string]string{
	"open true":       "while Auth is off, callers without a certificate may read and change all keys, and lock others out by switching Auth on",
	"open false":      "while Auth is off, callers without a certificate are locked out, even with a password",
	"suspended true":  "all clients are locked out",
	"suspended false": "the suspension ends, and clients are let in again",
}

// costlySettings has the settings whose change can have a cost, by name.
var costlySettings = map[string]struct {
	// mayCost reports whether a change to this value can have a cost. It is used when the current
	// value is unknown.
	mayCost func(value string) bool
	// cost describes what a change gives up, or returns "" if it gives up nothing. The caller,
	// settingCost, has already replaced "default" in the change's From and To with the
	// cluster's value.
	cost func(Change) string
}{
	"replication":   {isAnyValue, replicationCost},
	"read-replicas": {isAnyValue, readReplicasCost},
	"compaction":    {isNotOff, compactionCost},
	"replace-after": {isOff, replaceAfterCost},
	"audit-writes":  {isOff, auditWritesCost},
	"detours":       {isOff, detoursCost},
	"write-rate":    {isNotOff, costFromNodes},
	"max-txn-ops":   {isTooFewForLocks, txnOpsCost},
}

func isAnyValue(string) bool     { return true }
func isOff(value string) bool    { return strings.TrimSpace(value) == "off" }
func isNotOff(value string) bool { return !isOff(value) }

// settingCost describes what a change of a setting gives up, or returns "" if it gives up nothing.
// A keyspace with the value "default" uses the cluster's value. The maps before and after have the
// cluster's values before and after the plan is carried out.
func settingCost(c Change, before, after map[string]string) string {
	if c.From == "default" {
		c.From = before[c.Field]
	}
	if c.To == "default" {
		c.To = after[c.Field]
	}
	if setting, costly := costlySettings[c.Field]; costly {
		return setting.cost(c)
	}
	return ""
}

// costFromNodes is for a setting whose costs the nodes put into its ops.Trial.
func costFromNodes(Change) string { return "" }

func replicationCost(c Change) string {
	from, _ := strconv.Atoi(c.From)
	to, _ := strconv.Atoi(c.To)
	if to >= from {
		return ""
	}
	return fmt.Sprintf("replication falls from %d to %d, so %s", from, to, faultTolerance(to))
}

func readReplicasCost(c Change) string {
	from, _ := strconv.Atoi(c.From)
	to, _ := strconv.Atoi(c.To)
	if to >= from {
		return ""
	}
	return fmt.Sprintf("read replicas fall from %d to %d", from, to)
}

func replaceAfterCost(c Change) string {
	if c.To != "off" {
		return ""
	}
	return "the replicas of a dead node are no longer replaced after " + c.From +
		", so its groups stay under-replicated until you remove it"
}

func auditWritesCost(c Change) string {
	if c.To != "off" {
		return ""
	}
	return "the audit log no longer records writes"
}

func detoursCost(c Change) string {
	if c.To != "off" {
		return ""
	}
	return "any detour in use ends, and if two nodes cannot reach each other, " +
		"each fails requests for the keyspaces that the other leads"
}

func isTooFewForLocks(value string) bool {
	ops, err := strconv.Atoi(strings.TrimSpace(value))
	return err == nil && ops < settings.LockTxnOps
}

func txnOpsCost(c Change) string {
	if !isTooFewForLocks(c.To) {
		return ""
	}
	return fmt.Sprintf("with max-txn-ops %s, etcd's locks and elections fail, because they need %d operations",
		c.To, settings.LockTxnOps)
}

// MayCost reports whether any setting in f can have a cost. It is for callers that cannot get the
// current values from the cluster.
func (f File) MayCost() bool {
	return mayCost(f.Cluster.Settings) ||
		slices.ContainsFunc(f.Keyspaces, func(k Keyspace) bool { return mayCost(k.Settings) })
}

func mayCost(values map[string]string) bool {
	for name, value := range values {
		if setting, costly := costlySettings[name]; costly && setting.mayCost(value) {
			return true
		}
	}
	return false
}

// faultTolerance describes the smallest failure that a group with this many voters does not
// survive.
func faultTolerance(voters int) string {
	switch voters {
	case 1:
		return "the failure of one node stops the service, and the loss of one disk loses data"
	case 2:
		return "the failure of one node loses the quorum"
	}
	return fmt.Sprintf("the failure of %d nodes loses the quorum", (voters+1)/2)
}

// compactionCost describes the history that a change of the setting "compaction" discards, or
// returns "" if it discards none. A value can be inherited ("default" or "unset"), which here means
// that the nodes' flags decide.
func compactionCost(c Change) string {
	if retention.Inherits(c.To) && c.From != c.To {
		return "compaction then follows the nodes' --etcd-auto-compaction-retention, which discards older history if it is set"
	}
	// Parse fails for an inherited value, and returns the zero Policy, which keeps all history.
	// That is the best guess, because the nodes' flags are unknown here.
	earlier, _ := retention.Parse(c.From)
	next, _ := retention.Parse(c.To)
	if !next.KeepsLess(earlier) {
		return ""
	}
	who := "it"
	if c.Keyspace == "" {
		who = "each keyspace without a value of its own"
	}
	return fmt.Sprintf("compaction changes from %s to %s, so %s keeps only %s: older history is discarded for good",
		retention.WithUnit(c.From), retention.WithUnit(c.To), who, next.Kept())
}

// newSettingRisk returns a warning if c gives a new keyspace fewer voters than the cluster's
// setting "replication" does, only one voter, or too few operations for a lock. It returns "" for
// any other change.
func newSettingRisk(c Change, cluster map[string]string) string {
	if c.Field == settings.TxnOps {
		return txnOpsCost(c)
	}
	usual, _ := strconv.Atoi(cluster[c.Field])
	voters, err := strconv.Atoi(c.To)
	if c.Field == "replication" && err == nil && (voters < usual || voters == 1) {
		return fmt.Sprintf("replication is %d, so %s", voters, faultTolerance(voters))
	}
	return ""
}
