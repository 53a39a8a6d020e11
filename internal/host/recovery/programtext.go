package recovery

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/raft/wire"
)

// This file words the errors of Program.Recover, whose reader has calls and fields in place of the
// command and its flags.

// maxNamedGroups bounds the groups that an error names.
const maxNamedGroups = 5

// rewording adapts the refusals that Program shares with the command. Some come from other nodes.
var rewording = strings.NewReplacer(
	"`flotilla cluster recover --gone`", "Lost.Nodes",
	"--gone", "Lost.Nodes",
	"add --lost-disk", "add to Lost.Disks:",
	"--lost-disk", "Lost.Disks",
	"repeat the command", "repeat the call",
)

func reword(text string) string { return rewording.Replace(text) }

func rewordError(err error) error {
	e, ok := errors.AsType[*wire.Error](err)
	if !ok {
		return err
	}
	reworded := *e
	reworded.Detail = reword(e.Detail)
	return &reworded
}

// adviceWithoutSurvivor returns the Problem of a group that has no replica to go on from.
func adviceWithoutSurvivor(v *catalog.View, g *ops.GroupRecovery) string {
	look := "no replica is left: first see whether Host.ListAside shows a folder that has one"
	if len(g.SetAsideAt) > 0 {
		look = fmt.Sprintf("no replica is left that can run, but the files of %s may be the last copy: "+
			"first save them with Host.SaveAside and package salvage", ops.NodePhrase(g.SetAsideAt))
	}
	if row, _ := v.PeekGroup(g.Group); row.PlainName != "" || slices.Contains(v.Routing.Shards[:], g.Group) {
		return look + "; then replace the group by an export with Admin.ForceRestoreGroup, " +
			"or by an empty one with Admin.ForceReplaceGroup"
	}
	return look + "; then give the group up with Admin.ForceDeleteGroup, and pass an export to Admin.ImportGroup"
}

// stalledError refuses to give up nodes that vote in the stalled group g.
func stalledError(g *ops.GroupRecovery, nodes []wire.NodeID) error {
	return refusal("this would recover no group, and %s may have the only replica with all writes of %s (%s): "+
		"start %[1]s with the old data, which loses nothing; if that is gone for good, "+
		"give it up with Admin.RemoveNode and Force, or with Host.GiveUpDisks",
		ops.NodePhrase(nodes), g.Name(), g.Problem)
}

// incompleteError names the first of the groups that do not serve. It is nil if there are none.
func incompleteError(ctx context.Context, failed []ops.GroupRecovery) error {
	if len(failed) == 0 {
		return nil
	}
	var lines []string
	for _, g := range failed[:min(len(failed), maxNamedGroups)] {
		lines = append(lines, g.Name()+" is not recovered: "+g.Problem)
	}
	if more := len(failed) - len(lines); more > 0 {
		lines = append(lines, fmt.Sprintf("Recovered.Failed has %d more", more))
	}
	return &wire.Error{
		Code:   wire.CodeUnknownOutcome,
		Cause:  context.Cause(ctx),
		Detail: strings.Join(lines, "\n"),
	}
}
