package cluster

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"flotilla/cmd/flotilla/internal/escape"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/stage"
	"flotilla/internal/operator/disaster"
	"flotilla/raft/wire"
)

// maxShownGroups limits the rows in the table of groups. A dry run shows all groups.
const maxShownGroups = 20

// recoveryReport is the JSON output of "flotilla cluster recover". The rest of this file makes the
// command's text output.
//
// Suppose that two of three nodes are lost for good. The recovery lets the third, the survivor, go
// on, and shuts the two out: it refuses them if they come back. The output tells the operator where
// each group comes back from, and which writes it may lack. It is made from a disaster.Result,
// which is the plan of a recovery, or its outcome if Done is set.
type recoveryReport struct {
	disaster.Result
	Groups       []groupReport `json:"groups,omitzero"`
	MayBeMissing string        `json:"may_be_missing"`
	Next         []string      `json:"next"`
}

// groupReport is the JSON output for one group, other than group 0, that had no quorum. From says
// whether it comes back from a survivor, from the backup, or empty. A group that has a Problem does
// not come back.
type groupReport struct {
	ops.GroupRecovery
	MayBeMissing string `json:"may_be_missing"`
}

func reportOf(r *disaster.Result) recoveryReport {
	report := recoveryReport{
		Result:       *r,
		MayBeMissing: missingInCatalog(r),
		Next:         append([]string{}, checksAfterRecovery(r)...),
	}
	if len(r.Gone) > 0 {
		report.Next = append(report.Next, replaceLost)
	}
	for i := range r.Groups {
		report.Groups = append(report.Groups, groupReport{
			GroupRecovery: r.Groups[i],
			MayBeMissing:  missingInGroup(&r.Groups[i]),
		})
	}
	return report
}

// recoveryText returns the text output for a recovery. It describes the outcome if ran is true, and
// the plan otherwise. Unless all is true, a long table of groups is cut down to those that need
// attention.
func recoveryText(r *disaster.Result, ran, all bool) string {
	text := recoveryTextForChart(r, ran, all)
	if len(r.Gone) > 0 {
		text += "\nnext: " + replaceLost
	}
	return text
}

const replaceLost = "replace the lost nodes: start new ones with new ids and --join, and the replicas spread by themselves"

// recoveryTextForChart is recoveryText without the advice to replace the lost nodes, which the Helm
// chart does automatically.
func recoveryTextForChart(r *disaster.Result, ran, all bool) string {
	lines := []string{catalogLine(r)}
	if len(r.LostDisks) > 0 {
		lines = append(lines, lostDisksLine(r))
	}
	if r.Finalizes {
		lines = append(lines, "this finalizes the upgrade: no node can go back to an earlier version")
	}
	if !r.KeptQuorum {
		lines = append(lines, "may be missing: "+missingInCatalog(r))
	}
	if r.BackupError != "" {
		lines = append(
			lines,
			"the backup cannot be read, and may have later writes than the survivors: "+escape.Line(r.BackupError),
		)
	}

	lines = append(lines, groupCountsLine(r, ran))
	shown := r.Groups
	if !all && len(shown) > maxShownGroups {
		shown = groupsNeedingAttention(shown)
	}
	if len(shown) > 0 {
		lines = append(lines, "", recoveryTable(shown), "")
	}

	if more := len(r.Groups) - len(shown); more > 0 && ran {
		lines = append(lines, fmt.Sprintf("%d groups are not shown; each may lack its last writes", more))
	} else if more > 0 {
		lines = append(lines, fmt.Sprintf(
			"%d groups are not shown; each may lack its last writes, and --dry-run lists them all",
			more,
		))
	}
	lines = append(lines, recoveryRemarks(r)...)
	return strings.Join(lines, "\n")
}

// groupsNeedingAttention returns up to maxShownGroups of the groups that are not ordinary. Those
// with a problem come first.
func groupsNeedingAttention(groups []ops.GroupRecovery) []ops.GroupRecovery {
	var withProblem, others []ops.GroupRecovery
	for _, g := range groups {
		if g.Problem != "" {
			withProblem = append(withProblem, g)
		} else if !isOrdinary(g) {
			others = append(others, g)
		}
	}
	sorted := slices.Concat(withProblem, others)
	return sorted[:min(len(sorted), maxShownGroups)]
}

// recoveryRemarks returns the lines below the table of groups: what clients and the backup will
// notice, and what the operator has to do next.
func recoveryRemarks(r *disaster.Result) (lines []string) {
	keyspaceFromSurvivor := func(g ops.GroupRecovery) bool { return g.From == ops.FromSurvivor && g.Keyspace != "" }
	if slices.ContainsFunc(r.Groups, keyspaceFromSurvivor) {
		lines = append(lines, "a keyspace continues at a higher revision without its history, unless it follows a source: its clients list again, and log in again")
	}
	// NewIncarnation says that the backup has begun a new timeline, which is a separate history.
	if slices.ContainsFunc(r.Groups, func(g ops.GroupRecovery) bool { return g.NewIncarnation }) {
		lines = append(lines, newTimelineText)
	}

	for _, note := range r.Notes {
		lines = append(lines, "note: "+escape.Line(note))
	}
	for _, step := range checksAfterRecovery(r) {
		lines = append(lines, "next: "+step)
	}
	return lines
}

const newTimelineText = "the backup may have later writes, so it is kept and a new timeline starts beside it: see 'flotilla backup lives'"

// catalogLine says what becomes of group 0 and of the lost nodes. Group 0 has either kept its
// quorum, or goes on from the most advanced surviving replica, which is at the node r.Source.
func catalogLine(r *disaster.Result) string {
	goneAre := ops.NodePhrase(r.Gone) + " are"
	if len(r.Gone) == 1 {
		goneAre = ops.NodePhrase(r.Gone) + " is"
	}
	survivors := ops.NodePhrase(r.Survivors)
	switch {
	case len(r.Gone) == 0 && r.KeptQuorum:
		return "group 0 has its quorum, and no node is gone"
	case len(r.Gone) == 0 && r.Done:
		return fmt.Sprintf("group 0 is recovered: the epoch is %d, and new groups are numbered from %d",
			r.Epoch, r.FirstFree)
	case len(r.Gone) == 0:
		return fmt.Sprintf("group 0 can be recovered from node %d", r.Source)
	case r.KeptQuorum && r.Done:
		return fmt.Sprintf("group 0 has kept its quorum: %s removed and shut out", goneAre)
	case r.KeptQuorum:
		return fmt.Sprintf("group 0 has its quorum and loses nothing: %s would remain, and %s be removed and shut out",
			survivors, ops.NodePhrase(r.Gone))
	case r.Done:
		return fmt.Sprintf("group 0 is recovered: %s shut out, the epoch is %d, and new groups are numbered from %d",
			goneAre, r.Epoch, r.FirstFree)
	}
	return fmt.Sprintf("group 0 can be recovered from node %d: %s would remain, and %s be shut out",
		r.Source, survivors, ops.NodePhrase(r.Gone))
}

// lostDisksLine says what becomes of the nodes that have waited without their data directories.
func lostDisksLine(r *disaster.Result) string {
	nodes := ops.NodePhrase(r.LostDisks)
	if r.Done {
		return "the old data of " + nodes + " is given up, and the replicas there are being rebuilt"
	}
	return "the old data of " + nodes + " would be given up, and the replicas there be rebuilt"
}

// groupCountsLine returns a line that counts the groups by where they come back from. The line
// describes an outcome if ran is true, and a plan otherwise.
func groupCountsLine(r *disaster.Result, ran bool) string {
	if len(r.Groups) == 0 && len(r.Gone) == 0 {
		return "keyspaces and other groups: all have their quorum"
	} else if len(r.Groups) == 0 {
		return fmt.Sprintf("keyspaces and other groups: all %d have their quorum", r.Serving)
	}

	counts := map[string]int{}
	for _, g := range r.Groups {
		if g.Problem != "" {
			g.From = ops.FromNothing
		}
		counts[g.From]++
	}

	back := "would come back"
	notBack := "would not come back"
	if ran {
		back, notBack = "back", "NOT back"
	}

	var parts []string
	for _, source := range []struct{ from, text string }{
		{ops.FromSurvivor, back + " from a survivor"},
		{ops.FromBackup, back + " from the backup"},
		{ops.FromEmpty, back + " empty"},
		{ops.FromNothing, notBack},
	} {
		if n := counts[source.from]; n > 0 {
			parts = append(parts, fmt.Sprint(n, " ", source.text))
		}
	}
	return "keyspaces and other groups without a quorum: " + strings.Join(parts, ", ")
}

// isOrdinary reports whether g is recovered from a survivor, and needs no attention. That is so if
// it has no problem, the backup has no later writes, and it was not just taking over from another
// cluster that it copied (Switching).
func isOrdinary(g ops.GroupRecovery) bool {
	return g.From == ops.FromSurvivor && g.Problem == "" && !g.Backup.Ahead && !g.Switching
}

func recoveryTable(groups []ops.GroupRecovery) string {
	t := shell.NewTable("group", "keyspace", "from", "may be missing")
	for i := range groups {
		g := &groups[i]
		from := g.From
		if g.Problem != "" {
			from = ops.FromNothing
		} else if from == ops.FromSurvivor {
			from = fmt.Sprint("node ", g.Source)
		}
		t.Row(g.Group, cmp.Or(g.Keyspace, "-"), from, missingInGroup(g))
	}
	return t.String()
}

// missingInGroup says what a group may lack after its recovery. g.KeptUpTo is the last log entry of
// the surviving replica.
func missingInGroup(g *ops.GroupRecovery) string {
	after := fmt.Sprintf("writes after entry %d of its log", g.KeptUpTo)
	if g.Revision > 0 {
		after += fmt.Sprintf(" (revision %d or later)", g.Revision)
	}
	notBackedUp := fmt.Sprintf("writes after %s, which were not backed up yet",
		time.UnixMilli(g.Backup.Time).UTC().Format(time.RFC3339))
	isOtherKeyspace := g.Keyspace != "" && g.Backup.Group != g.Group
	hasLostName := g.Backup.Name != "" && g.Keyspace != g.Backup.Name
	guessed, _ := stage.Guess(g.Keyspace, g.Group) // The plan has only the name.

	switch {
	case g.Problem != "":
		return "all: " + g.Problem
	case g.From == ops.FromEmpty:
		return "all its keys"
	case g.From == ops.FromBackup && hasLostName && guessed == stage.Deleting:
		return notBackedUp + ", and the keyspace itself: its deletion has waited for the backup, and ends now; " +
			g.Backup.CopyCommand() + " gets it back, with any --from of this command"
	case g.From == ops.FromBackup && hasLostName:
		// The keyspace has another name now than in the backup. That means that a restore has
		// replaced it since, and has given it a temporary name.
		return "the keyspace itself: a restore has replaced it, so it is deleted, and stays only in the backup"
	case g.From == ops.FromBackup && isOtherKeyspace && len(g.Survivors) > 0:
		// This group may have taken writes during a partition. The plan has checked that the backup
		// has those.
		return notBackedUp + ", and the survivors' own keyspace: the lost nodes had replaced it, so it stays only " +
			"in the backup, where `flotilla backup list --life " + g.Backup.Timeline + "` shows it, with any --from of this command"
	case g.From == ops.FromBackup:
		return notBackedUp
	case g.Backup.Ahead && hasLostName:
		// The keyspace is set aside, and goes on from a survivor although the backup has more.
		return after + "; " + g.Backup.Describe() + ": get them with " + g.Backup.CopyCommand() +
			", and any --from of this command"
	case g.Switching:
		return after + "; its switch stops, and it takes no writes until you decide: see 'keyspace show'"
	case g.Follows:
		// The keyspace follows a source.
		return "nothing that its source still has: it keeps following"
	case g.Backup.Ahead && g.Source != wire.NoNode:
		// The backup may have later writes than the surviving replica.
		return after + "; " + g.Backup.Describe()
	}
	return after
}

// missingInCatalog says what the catalog, the state of group 0, may lack after the recovery.
func missingInCatalog(r *disaster.Result) string {
	if r.KeptQuorum {
		return "nothing of group 0, which has kept its quorum"
	}
	text := fmt.Sprintf(
		"changes after entry %d of group 0, which no survivor has received: keyspaces that were created, restored, suspended or "+
			"deleted, revocations, trust, settings and members; join tokens become invalid",
		r.KeptUpTo,
	)
	if r.NewestKeyspace != "" {
		text += "; the newest keyspace that is kept is " + escape.Line(r.NewestKeyspace)
	}
	return text
}

// checksAfterRecovery returns what the operator has to check afterwards.
func checksAfterRecovery(r *disaster.Result) (steps []string) {
	if !r.KeptQuorum {
		steps = append(steps, "after the recovery, check 'keyspace list', 'keyspace access NAME', 'cert revoked' and 'cluster get', and repeat the changes that are missing")
		steps = append(steps, "a keyspace that was replaced or being deleted may be kept now, and then stays until you delete it again: see 'keyspace list'")
	}
	if len(r.Unknown) > 0 {
		steps = append(steps, fmt.Sprintf(
			"the catalog does not know groups %v, whose replicas stay on the disks: 'offline dump' shows them",
			r.Unknown,
		))
	}
	return steps
}
