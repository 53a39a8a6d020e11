package declared

import (
	"context"
	"slices"
	"time"

	"flotilla/internal/admin/ops"
)

// origin says where a File comes from: a real file, or a single command such as `flotilla keyspace
// set`, which builds a File only to get the same warnings.
type origin int

const (
	fromFile origin = iota
	// fromChange is a command that changes existing keyspaces, and fromCreation is one that creates
	// keyspaces.
	fromChange
	fromCreation
)

// standbyTimeout bounds the request with which a review compares a standby cluster with its source.
// The source may be down, and that must not hold up an urgent command such as the suspension of a
// keyspace.
const standbyTimeout = time.Second

// Review returns the plan for a single command that changes existing keyspaces. The command
// describes its changes as the File f, so that the plan has the warnings that the same changes
// would get in a real file. Some changes are refused in a file, because its author may not have
// meant them. A command names its change explicitly, so it only gets a notice.
//
// The plan is only for its warnings. The command then sends its own request instead of calling
// Apply, for two reasons:
//   - If a name or value is wrong, the cluster refuses that request with the error class that
//     scripts expect.
//   - Apply would skip a request that changes nothing. But even such a request is audited, and
//     confirms to a restored cluster that the value is as intended.
func Review(ctx context.Context, c ops.Sender, f File) (*Plan, error) {
	f.origin = fromChange
	return review(ctx, c, &f)
}

// ReviewCreation is like Review, for a command that creates the keyspaces of f.
func ReviewCreation(ctx context.Context, c ops.Sender, f File) (*Plan, error) {
	f.origin = fromCreation
	return review(ctx, c, &f)
}

func review(ctx context.Context, c ops.Sender, f *File) (*Plan, error) {
	p, err := prepare(ctx, c, f)
	if err != nil {
		return nil, err
	}
	p.plan.accepted = p.acceptedSettings()
	// addStandby warns of changes that a standby would undo, and CheckPast of a new keyspace whose
	// name was in use before. Here both only add warnings. If they fail, the other warnings are
	// still useful.
	timed, cancel := context.WithTimeout(ctx, standbyTimeout)
	defer cancel()
	_ = p.plan.addStandby(timed, c, f, p.described)
	if f.origin == fromCreation {
		_, _ = p.plan.CheckPast(ctx, c, *f)
	}
	return &p.plan, nil
}

// appliesToKeyspace reports whether f applies to a keyspace, given whether that keyspace exists. A
// file applies to any keyspace, a change only to an existing one, and a creation only to a missing
// one. In the other cases the cluster will refuse the command, so there is nothing to warn of.
func (f *File) appliesToKeyspace(exists bool) bool {
	switch f.origin {
	case fromChange:
		return exists
	case fromCreation:
		return !exists
	}
	return true
}

// Warnings returns all sentences that p has for the operator: its costs, rights and notices.
func (p *Plan) Warnings() []string { return slices.Concat(p.Costs, p.Rights, p.Notices) }

// Spelling returns the value that a command should send for the setting name. written is the value
// as the user gave it. A user may write `true` for `on`, or `2d` for `48h`, in a command as in a
// file. Spelling returns the cluster's own spelling if Review has learned it, and otherwise
// translates the value itself. It refuses a compaction without a unit, unless Review has found that
// this changes nothing.
func (p *Plan) Spelling(keyspace, name, written string) (string, error) {
	if value, accepted := p.accepted[fieldRef{keyspace, name}]; accepted {
		return value, nil
	}
	return settingForNodes(name, written), checkUnit(name, written)
}

// acceptedSettings returns the value that each setting of the planner's file will have, in the
// cluster's own spelling. It returns nil if the cluster has refused any.
func (p *planner) acceptedSettings() map[fieldRef]string {
	if len(p.mistakes) > 0 {
		return nil
	}
	// A key is {keyspace, setting}, with "" for the cluster. Begin with the values that need no
	// change, and then overwrite them with those of the plan's changes.
	values := map[fieldRef]string{}
	for name := range p.file.Cluster.Settings {
		values[fieldRef{"", name}] = p.plannedSettings[name]
	}

	for _, k := range p.file.Keyspaces {
		for name := range k.Settings {
			if actual, exists := p.plan.State.Keyspaces[k.Name]; exists {
				values[fieldRef{k.Name, name}] = actual.Settings[name]
			}
		}
	}

	for _, c := range p.plan.Changes {
		values[fieldRef{c.Keyspace, c.Field}] = c.To
	}
	return values
}
