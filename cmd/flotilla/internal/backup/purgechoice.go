package backup

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/aside"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/status/selection"
	"flotilla/internal/admin/status/serving"
	"flotilla/internal/format/stage"
	"flotilla/internal/util/syncutil"
	"flotilla/internal/util/textutil"
	"flotilla/raft/wire"
	"flotilla/server/backup"
)

const (
	// deletionWait is the least time for which a purge waits for a deletion that is still being
	// uploaded, and deletionPoll the pause between its looks.
	deletionWait = 30 * time.Second
	deletionPoll = 500 * time.Millisecond
)

// purgeChoice says which of the keyspaces that have had a name are to be purged:
//   - Without a flag, those of the name's last tenant. All of them must be deleted.
//   - With a tenant or a group, the deleted ones among those. That may be none, so that a command
//     which a deletion has printed can be repeated.
//   - With earlier alone, all deleted ones.
type purgeChoice struct {
	name           string
	tenant         uint64
	group          wire.GroupID
	earlier, force bool
	// acceptsUnchecked says that the operator vouches for the places that cannot be checked.
	acceptsUnchecked bool
	// source has the flags that chose the backup, for the commands that are advised.
	source []string
	// place is source without the timeline.
	place []string
}

func readPurgeChoice(s *cmdline.Settings) purgeChoice {
	choice := purgeChoice{
		name:    shell.ReadKeyspaceNames(s, 1)[0],
		group:   wire.GroupID(s.Number("group", 1, wire.MaxNumber)),
		earlier: s.On("earlier"),
		force:   s.On("force"),

		acceptsUnchecked: s.On("accept-unchecked"),
	}
	if tenant := s.Find("tenant"); tenant.Value != "" {
		id, err := strconv.ParseUint(strings.TrimSpace(tenant.Value), 16, 64)
		if err != nil || id == 0 {
			s.Invalid(tenant, "%.40q is no tenant id, which has 16 hexadecimal digits", tenant.Value)
		}
		choice.tenant = id
	}
	if choice.tenant != 0 && choice.group != 0 {
		s.Refuse("give --tenant or --group, not both")
	}
	if choice.force && (choice.earlier || s.Text("from") == "") {
		s.Refuse("--force is for the backup of a cluster that is gone: it needs --from, and does not go with --earlier")
	}

	for _, flag := range []string{"from", "s3-endpoint", "s3-region", "credentials", "cluster-id", "life", "identity"} {
		if x := s.Find(flag); x.Origin == cmdline.FromFlag {
			choice.source = append(choice.source, "--"+flag, x.Value)
			if flag != "life" {
				choice.place = append(choice.place, "--"+flag, x.Value)
			}
		}
	}
	return choice
}

func (q *purgeChoice) isExact() bool { return q.tenant != 0 || q.group != 0 }

// describeDone says what a complete purge has achieved, and claims no more than was asked for.
func (q *purgeChoice) describeDone() string {
	switch {
	case q.group != 0:
		return fmt.Sprintf("group %d of keyspace %s is purged", q.group, q.name)
	case q.earlier && q.tenant == 0:
		return fmt.Sprintf("the deleted keyspaces %s are purged", q.name)
	}
	return fmt.Sprintf("keyspace %s is purged", q.name)
}

// purgePlan is what a purge does.
type purgePlan struct {
	subject aside.Subject
	// groups are to be purged. gone are chosen too, but have no data left.
	groups, gone []wire.GroupID
	// purged describes both. spared are the groups of the name that were not chosen.
	purged []backup.Namesake
	spared []wire.GroupID
	// notes name the keyspaces of the name that stay in the backup.
	notes []string
}

// nothingToPurge is the cause of a refusal if the backup has nothing that could be purged. The
// command may be a repeat (see search.resume).
type nothingToPurge struct{ error }

func (e nothingToPurge) Unwrap() error { return e.error }

// plan decides what to purge. After nothingToPurge, the plan has no groups but is valid.
func (q *purgeChoice) plan(c connect.Connection, reader *backup.Reader) (plan purgePlan, _ error) {
	all, err := q.listNamesakes(c, reader)
	if err != nil {
		return plan, err
	}
	if q.tenant != 0 && len(all) > 0 {
		// Without a catalog, every tenant would seem to have nothing here.
		if _, err := reader.NewestCatalog(c.BaseCtx); err != nil {
			return plan, fmt.Errorf("only the saved catalog tells the tenants apart, and --group needs none: %w", err)
		}
	}

	var chosen, others []backup.Namesake
	for _, k := range all {
		switch isChosen := q.selects(k, all[len(all)-1]); {
		case isChosen && k.HasData:
			chosen = append(chosen, k)
		case isChosen:
			plan.gone = append(plan.gone, k.Group)
		case k.HasData:
			others = append(others, k)
		}
	}
	plan.subject, plan.spared = q.subjectAmong(all), groupsOf(others)
	existing, err := q.findExisting(c, reader, chosen, others)
	if err != nil {
		return plan, err
	}

	var staying []backup.Namesake
	for _, k := range chosen {
		if _, exists := existing[k.Group]; exists {
			staying = append(staying, k)
		} else {
			plan.groups = append(plan.groups, k.Group)
		}
	}
	for _, k := range all {
		if slices.Contains(plan.groups, k.Group) || slices.Contains(plan.gone, k.Group) {
			plan.purged = append(plan.purged, k)
		}
	}
	plan.notes = q.describeRest(slices.Concat(staying, others), existing)
	mayBePartial := q.earlier || q.isExact()
	switch {
	case len(chosen) == 0 && !q.isExact():
		return plan, q.notFound(c, reader, plan.notes)
	case len(staying) > 0 && len(plan.groups) == 0 && q.earlier && !q.isExact():
		return plan, nothingToPurge{q.notDeleted(staying, all, existing)}
	case len(staying) > 0 && (len(plan.groups) == 0 || !mayBePartial):
		return plan, q.notDeleted(staying, all, existing)
	case !mayBePartial && chosen[0].Tenant == 0:
		// Even a single group may be an earlier tenant's, if the last tenant is purged already.
		cause := fmt.Errorf("the backup has the groups %v under the name %s, and no catalog that can be read says whose they are",
			groupsOf(chosen), q.name)
		return plan, exit.New(exit.Refused, cause, "give --identity if the backup is encrypted, or choose one with --group")
	}
	return plan, nil
}

// listNamesakes returns the keyspaces of the name in the backup. It first waits a while for those
// that are deleted, and of which the backup has nothing yet, because their data is about to arrive.
func (q *purgeChoice) listNamesakes(c connect.Connection, reader *backup.Reader) ([]backup.Namesake, error) {
	var present ops.Origins
	if c.Client != nil && !q.force {
		// After an error, the search for remnants asks again, and keeps the purge from succeeding.
		present, _ = ops.AllOrigins(c.BaseCtx, connect.PerRequest{Connection: c}, false)
	}
	all, err := reader.Namesakes(c.BaseCtx, q.name)
	if err != nil {
		return nil, err
	}
	var awaited []wire.GroupID
	for _, o := range present.Keyspaces {
		hasData := func(k backup.Namesake) bool { return k.Group == o.Group && k.HasData }
		if o.Deleted && o.OwnName == q.name && !slices.ContainsFunc(all, hasData) {
			awaited = append(awaited, o.Group)
		}
	}
	if len(awaited) == 0 {
		return all, nil
	}
	if _, err := awaitDeletions(c, awaited, selection.Groups(awaited...)); err != nil {
		return nil, err
	}
	return reader.Namesakes(c.BaseCtx, q.name)
}

// selects reports whether q means k. last is the last keyspace of the name. Keyspaces whose tenant
// is not known may be that one's.
func (q *purgeChoice) selects(k, last backup.Namesake) bool {
	switch {
	case q.group != 0:
		return k.Group == q.group
	case q.tenant != 0:
		return k.Tenant == q.tenant
	}
	return q.earlier || k.Tenant == last.Tenant
}

// subjectAmong returns what the purge is about, for the search in other places.
func (q *purgeChoice) subjectAmong(all []backup.Namesake) aside.Subject {
	s := aside.Subject{Name: q.name, OwnName: q.name, Tenant: q.tenant, Group: q.group}
	if !q.isExact() && !q.earlier && len(all) > 0 {
		s.Tenant, s.Group = all[len(all)-1].Tenant, all[len(all)-1].Group
	}
	s.Owner = s.Tenant
	if i := slices.IndexFunc(all, func(k backup.Namesake) bool { return k.Group == q.group }); i >= 0 {
		s.Owner = all[i].Tenant
	}
	return s
}

// findExisting returns those of the keyspaces that are not deleted. A running cluster says which
// those are, and gives their status. Without a cluster, the saved catalog decides, and their status
// is zero.
func (q *purgeChoice) findExisting(
	c connect.Connection,
	reader *backup.Reader,
	chosen, others []backup.Namesake,
) (map[wire.GroupID]protocol.KeyspaceStatus, error) {
	existing := map[wire.GroupID]protocol.KeyspaceStatus{}
	ids := groupsOf(slices.Concat(chosen, others))
	if q.force || len(ids) == 0 {
		return existing, nil
	}
	if c.Client != nil {
		return awaitDeletions(c, groupsOf(chosen), selection.Groups(ids...))
	}

	deleted, err := reader.Deleted(c.BaseCtx, ids)
	for _, id := range ids {
		if !slices.Contains(deleted, id) {
			existing[id] = protocol.KeyspaceStatus{}
		}
	}
	return existing, err
}

// awaitDeletions returns the cluster's keyspaces by group, or at least those that are wanted. It
// first waits a while for those of ids whose deletion is under way, since a script purges right
// after it has deleted.
func awaitDeletions(
	c connect.Connection,
	ids []wire.GroupID,
	wanted selection.Set,
) (map[wire.GroupID]protocol.KeyspaceStatus, error) {
	waiting, stopWaiting := context.WithTimeout(c.BaseCtx, max(c.Timeout, deletionWait))
	defer stopWaiting()
	for {
		ctx, cancel := c.OperationContext()
		all, err := c.Keyspaces(selection.With(ctx, wanted))
		cancel()
		if err != nil {
			return nil, err
		}

		existing, isAwaited := map[wire.GroupID]protocol.KeyspaceStatus{}, false
		for _, k := range all {
			existing[k.Group] = k
			at, _ := serving.StageOf(k)
			isAwaited = isAwaited || (at == stage.Deleting && slices.Contains(ids, k.Group))
		}
		if !isAwaited || syncutil.Sleep(waiting, deletionPoll) != nil {
			return existing, c.BaseCtx.Err()
		}
	}
}

func groupsOf(keyspaces []backup.Namesake) (ids []wire.GroupID) {
	for _, k := range keyspaces {
		ids = append(ids, k.Group)
	}
	return ids
}

// commandFor returns the command that purges the deleted keyspace k from this backup, together with
// the other deleted ones of its tenant.
func (q *purgeChoice) commandFor(k backup.Namesake) textutil.Command {
	return aside.Subject{OwnName: q.name, Tenant: k.Tenant, Group: k.Group}.Purge(q.source...)
}

// describeRest returns a sentence for each of the keyspaces that stay in the backup.
func (q *purgeChoice) describeRest(
	rest []backup.Namesake,
	existing map[wire.GroupID]protocol.KeyspaceStatus,
) (notes []string) {
	for _, k := range rest {
		present, exists := existing[k.Group]
		also := fmt.Sprintf("the backup also has group %d under the name %s, which may be another tenant's", k.Group, q.name)
		switch {
		case q.force: // Nobody has said whether it is deleted.
			notes = append(notes, also)
		case !exists:
			notes = append(notes, fmt.Sprintf("%s: `%s` purges that", also, q.commandFor(k)))
		case present.Name != q.name:
			notes = append(notes, fmt.Sprintf("group %d stays in the backup, because it is not deleted", k.Group))
		}
	}
	return notes
}

// notFound returns the refusal if the backup has nothing of the name's last tenant. rest describes
// what it has of others.
func (q *purgeChoice) notFound(c connect.Connection, reader *backup.Reader, rest []string) error {
	if len(rest) > 0 {
		cause := fmt.Errorf("%w: it has nothing of the last keyspace %s", backup.ErrNoMoment, q.name)
		return exit.New(exit.Precondition, nothingToPurge{cause}, strings.Join(rest, "; "))
	}
	// The keyspace may be in another timeline, which is a separate history of the cluster in the
	// same place, such as the one before a restore.
	cause := fmt.Errorf("%w: it has no keyspace %s", backup.ErrNoMoment, q.name)
	return suggestOtherTimelines(c.BaseCtx, reader, q.name, nothingToPurge{cause})
}

// notDeleted returns the refusal for the chosen keyspaces that still exist.
func (q *purgeChoice) notDeleted(staying, all []backup.Namesake, existing map[wire.GroupID]protocol.KeyspaceStatus) error {
	const earlier = "--earlier takes only the deleted keyspaces of that name, of all its tenants"
	var steps []string
	for _, k := range all {
		_, exists := existing[k.Group]
		step := fmt.Sprintf("'%s' purges a deleted one", q.commandFor(k))
		if k.HasData && !exists && !slices.Contains(steps, step) {
			steps = append(steps, step)
		}
	}
	steps = append(steps[max(len(steps)-maxAdvisedPurges, 0):], earlier)
	if existing[staying[0].Group].Name == "" {
		cause := fmt.Errorf("keyspace %s (groups %v) is not deleted in the saved catalog", q.name, groupsOf(staying))
		return exit.New(exit.Refused, cause, strings.Join(steps, "; ")+", and --force is for the backup of a lost cluster")
	}

	var names, deletions []string
	for _, k := range staying {
		present := existing[k.Group]
		names = append(names, describeExisting(present))
		if mayAdviseDeletion(k, present, all) {
			deletions = append(deletions, "'flotilla keyspace delete "+present.Name+"'")
		}
	}
	if len(deletions) == len(staying) {
		steps = slices.Insert(steps, 0, "first run "+strings.Join(deletions, " and "))
	}
	cause := fmt.Errorf("the data of keyspace %s is not deleted: the cluster has it as %s", q.name, strings.Join(names, " and "))
	return exit.New(exit.Refused, cause, strings.Join(steps, "; "))
}

// maxAdvisedPurges bounds the commands in a refusal, for a name that has had many tenants.
const maxAdvisedPurges = 5

func describeExisting(k protocol.KeyspaceStatus) string {
	if k.Stage == "" || !serving.IsSetAside(k) {
		return k.Name
	}
	return k.Name + " (" + serving.DescribeStage(k) + ")"
}

// mayAdviseDeletion reports whether an operator who purges the name must mean k, which has the
// status present. That is never so for what is kept, nor if the name has had another tenant.
func mayAdviseDeletion(k backup.Namesake, present protocol.KeyspaceStatus, all []backup.Namesake) bool {
	mayBeAnother := func(other backup.Namesake) bool {
		return other.Group != k.Group && (other.Tenant != k.Tenant || k.Tenant == 0)
	}
	switch stage.Parse(present.Stage) {
	case stage.Replaced:
		return k.Tenant != 0
	case stage.Live:
		return !slices.ContainsFunc(all, mayBeAnother)
	}
	return false
}
