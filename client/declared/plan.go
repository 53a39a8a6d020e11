package declared

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/internal/admin/tenant/retention"
	"flotilla/internal/util/textutil"
)

// Plan is the difference between a File, which declares keyspaces and settings, and a cluster. For
// example, if the file gives shop a quota of 8GiB and it has 2GiB, the plan has one Change to show
// to the operator, and one step, which is the request that sets the quota. A plan is made as
// follows:
//  1. The file is sent to a node, which describes the present state. The node also checks whether
//     the cluster would accept each declared setting that differs (ops.Trial).
//  2. A planner compares the file with that answer, and adds a Change and a step for each
//     difference.
//  3. The backup is searched for earlier data under the names of new keyspaces (CheckPast).
//
// The steps are grouped in phases, which apply.go describes. Their order ensures that an
// interrupted run leaves no keyspace with less protection than it has before or after the whole
// run.
//
// A single command, such as one that changes a quota, is planned as a File too, to get the same
// warnings. File.origin says whether a File stands for a real file or for such a command.
type Plan struct {
	// State is the state of the cluster with which the file was compared.
	State *State
	// Changes lists the differences in the order of the file.
	Changes []Change
	// Costs describe the redundancy or history that the plan gives up. Rights describe who gains or
	// loses access. Each element is a sentence for the operator.
	Costs, Rights []string
	// Notices are warnings about changes that give nothing up, such as a new keyspace with one
	// replica. They need no confirmation.
	Notices []string
	// Replaced lists the earlier keyspaces that had data, and whose names the plan gives to empty
	// keyspaces.
	Replaced []ops.PastKeyspace
	// Unmet describes the settings that PrepareWhatFits has left out.
	Unmet []string
	// Refused has the quotas that are left out of Changes, because they are below the sizes of
	// their keyspaces. Apply makes the other changes, and then returns it.
	Refused QuotaError
	// Standby describes which other cluster this one would follow as a standby, and what prevents
	// that. It is nil unless the file declares a standby.
	Standby *ops.StandbyPlan

	steps [phases][]step
	// reserved has the names of new keyspaces that the cluster would refuse.
	reserved ReservedError
	// accepted maps each setting to its value in the form in which the cluster has accepted it. The
	// function Review fills it, and the method Spelling reads it.
	accepted map[fieldRef]string
}

// Change is one difference. Keyspace is empty for a setting of the cluster.
type Change struct {
	Keyspace string `json:"keyspace,omitempty"`
	// Field names what changes: "quota", "trust", "home", "no-home", "open", "suspended", "standby"
	// or the name of a setting. It is "keyspace" if the keyspace is created.
	Field string `json:"field"`
	// From is the old value, and is empty for an addition. To is the new value, and is empty for a
	// removal.
	From string `json:"from,omitempty"`
	To   string `json:"to,omitempty"`

	// effect says how the change affects the access of clients. It is zero for other changes.
	effect certauth.Effect
}

// Creates reports whether c is the creation of a keyspace.
func (c Change) Creates() bool { return c.Field == "keyspace" }

// TakesAccessAway reports whether c locks clients out.
func (c Change) TakesAccessAway() bool { return c.effect == certauth.Restricts }

// String returns c as a line of a diff.
func (c Change) String() string {
	switch {
	case c.Creates():
		return "+ " + subject(c.Keyspace)
	case c.From == "":
		return fmt.Sprintf("+ %s: %s %s", subject(c.Keyspace), c.Field, c.To)
	case c.To == "":
		return fmt.Sprintf("- %s: %s %s", subject(c.Keyspace), c.Field, c.From)
	}
	return fmt.Sprintf("~ %s: %s %s -> %s", subject(c.Keyspace), c.Field, c.From, c.To)
}

// ForPeople is like String, but shows a quota in the unit in which it was probably written. For
// example, it shows 2GB where String has 1953125KiB. A compaction setting that counts revisions
// gets its unit too.
func (c Change) ForPeople() string {
	for _, text := range []*string{&c.From, &c.To} {
		if size, ok := textutil.ParseSize(*text); ok && c.Field == "quota" {
			*text = textutil.FormatSize(size)
		} else if c.Field == "compaction" {
			*text = retention.WithUnit(*text)
		}
	}
	return c.String()
}

// Prepare checks all of f, and returns what applying f would change. It writes nothing to the
// cluster. It costs as little as Read, which fetches the cluster's state, except that the backup is
// searched for each keyspace that is to be created. Apart from the errors of its requests, it
// returns ErrInvalid, *HadDataError and *ReservedError.
func Prepare(ctx context.Context, c ops.Sender, f File) (*Plan, error) {
	plan, err := PrepareWithoutPast(ctx, c, f)
	if err == nil {
		_, err = plan.CheckPast(ctx, c, f)
	}
	if err != nil {
		return nil, err
	}
	return plan, nil
}

// PrepareWithoutPast is like Prepare, but does not search the backup. It lets a caller make cheaper
// checks of its own first. The caller then searches the backup with Plan.CheckPast.
func PrepareWithoutPast(ctx context.Context, c ops.Sender, f File) (*Plan, error) {
	p, err := prepare(ctx, c, &f)
	if err != nil {
		return nil, err
	} else if len(p.mistakes) > 0 {
		return nil, p.mistakes
	} else if err := p.plan.addStandby(ctx, c, &f, p.described); err != nil {
		return nil, err
	}
	return &p.plan, nil
}

// PrepareWhatFits is like Prepare, for a file that describes the keyspaces of another cluster. It
// leaves out the settings that the cluster behind c cannot meet or does not know, where Prepare
// would refuse the file.
func PrepareWhatFits(ctx context.Context, c ops.Sender, f File) (*Plan, error) {
	p, err := prepare(ctx, c, &f)
	if err != nil {
		return nil, err
	}
	p.plan.Unmet = p.unmet.sentences()
	return &p.plan, nil
}

func prepare(ctx context.Context, c ops.Sender, f *File) (*planner, error) {
	q, err := f.declaration()
	if err != nil {
		return nil, err
	}
	d, err := describe(ctx, c, q)
	if err != nil {
		return nil, err
	}
	return newPlan(f, &q, &d)
}

// planner builds a Plan. The embedded checker collects the mistakes in the file: refuse records
// one, and planning goes on.
type planner struct {
	checker
	plan      Plan
	described *ops.Description
	// plannedSettings has the cluster's settings as they will be after the plan.
	plannedSettings               map[string]string
	costs, rights, notices, unmet warningSet
	// caUses records, for each CA in the file, which keyspaces trust it.
	caUses caUses
	// created is the number of keyspaces, and trustBytes the size of the trusted CAs, that the plan
	// adds to the catalog. The catalog has a limit for both.
	created, trustBytes int
}

// newPlan compares f with the cluster, as a pure function. q is the request made from f, and d is
// the cluster's answer. Mistakes in f are collected in the planner, and not returned as an error.
func newPlan(f *File, q *ops.Declaration, d *ops.Description) (*planner, error) {
	state, err := StateOf(d)
	if err != nil {
		return nil, err
	}

	p := &planner{
		file:            f,
		plan:            Plan{State: state},
		described:       d,
		plannedSettings: maps.Clone(state.Settings),
	}
	p.findCAUses(q)
	p.requireChoices(q, d)
	p.changeSettings("", f.Cluster.Settings, state.Settings, d.Trials)
	for i := range d.Keyspaces {
		// Skip a keyspace if a single command would create it although it exists, or change it
		// although it does not. The cluster refuses such a command itself.
		if !f.appliesToKeyspace(p.exists(f.Keyspaces[i].Name)) {
			continue
		}
		before := len(p.plan.Changes)
		p.keyspace(&f.Keyspaces[i], q.Keyspaces[i].Trust, &d.Keyspaces[i])
		// A Kubernetes resource may manage the keyspace. leaveToResource checks whether the changes
		// that were just added conflict with that resource.
		p.leaveToResource(f.Keyspaces[i].Name, p.plan.Changes[before:])
	}

	if p.created > int(d.FreeGroups) {
		p.refuse(fieldRef{}, "%d keyspaces are to be created, but only %d more fit", p.created, d.FreeGroups)
	}
	if p.trustBytes > int(d.FreeTrustBytes) {
		p.refuse(fieldRef{}, "the trusted CAs would grow by %d bytes, but only %d more fit",
			p.trustBytes, d.FreeTrustBytes)
	}
	p.plan.Costs = p.costs.sentences()
	p.plan.Rights = append(p.plan.Rights, p.rights.sentences()...)
	p.plan.Notices = p.notices.sentences()
	return p, nil
}

// exists reports whether a keyspace exists before the plan is applied. The empty name stands for
// the cluster, which always exists.
func (p *planner) exists(keyspace string) bool {
	_, found := p.plan.State.Keyspaces[keyspace]
	return found || keyspace == ""
}

// add adds the change c to the plan, and its request do to the phase when. If the keyspace does not
// exist yet, the change has no old value, and its phase is no earlier than creating.
func (p *planner) add(when phase, c Change, do func(context.Context, Target) error) {
	if !p.exists(c.Keyspace) {
		c.From, when = "", max(when, creating)
	}
	p.plan.Changes = append(p.plan.Changes, c)
	p.plan.steps[when] = append(p.plan.steps[when], step{c, do})
}

// keyspace plans the changes that turn current into want. trust has the CAs that want declares, in
// the form in which they were sent to the node.
func (p *planner) keyspace(want *Keyspace, trust []ops.TrustedCA, current *ops.DescribedKeyspace) {
	name := want.Name
	if current.NameRefusal != "" {
		p.refuse(fieldRef{name, "name"}, "%s", current.NameRefusal)
	}
	if !p.exists(name) {
		p.created++
		// Each resource has a CA of its own, so the controller needs no operator to use a name
		// again.
		reuses := current.Reserved != "" && current.Deleted && p.file.FromResource
		if current.Reserved != "" && !reuses {
			p.plan.reserved.add(name, current.Reserved)
		}
		p.add(creating, Change{Keyspace: name, Field: "keyspace"}, func(ctx context.Context, c Target) error {
			if reuses {
				if _, err := ops.ReuseName.Call(ctx, c, ops.ReuseRequest{Keyspace: name}); err != nil {
					return err
				}
			}
			return create(ctx, c, name)
		})
		p.changeQuota(creating, want, DefaultQuota, 0)
	}

	p.changeSettings(name, want.Settings, byName(current.Settings), current.Trials)
	p.addWarnings(current.Warnings)
	access := certauth.CompareAccess(current.Access(), wantedAccess(want, trust, current))
	if want.Trust != nil {
		p.changeTrust(trust, current, access.Of(certauth.TrustedCA))
	}
	for _, c := range access.Of(certauth.Openness) {
		p.toggle(name, "open", *want.Open, c.Effect, Target.SetKeyspaceOpen)
	}
	for _, c := range access.Of(certauth.Suspension) {
		p.toggle(name, "suspended", *want.Suspended, c.Effect, Target.SetKeyspaceSuspended)
	}
	if p.exists(name) {
		p.changeQuota(resizing, want, current.Quota, current.Size)
	}
}

// wantedAccess returns the access that want declares. What it leaves out stays as in current.
func wantedAccess(want *Keyspace, trust []ops.TrustedCA, current *ops.DescribedKeyspace) catalog.Access {
	access := current.Access()
	if want.Trust != nil {
		access.Authorities = ops.Authorities(trust)
	}
	if want.Open != nil {
		access.Open = *want.Open
	}
	if want.Suspended != nil {
		access.Suspended = *want.Suspended
	}
	return access
}

// changeSettings plans the changes to the settings of a keyspace, or of the cluster if keyspace is
// empty. written has the values in the file, and current those in the cluster. trials has the
// node's verdict on each value that differs.
func (p *planner) changeSettings(keyspace string, written, current map[string]string, trials []ops.Trial) {
	for _, t := range trials {
		if !p.passesTrial(keyspace, t, current) {
			continue
		}
		change := Change{Keyspace: keyspace, Field: t.Name, From: current[t.Name], To: t.Value}
		p.addSetting(change, t)

		warnings := &p.costs
		if p.exists(keyspace) {
			warnings.add(keyspace, settingCost(change, p.plan.State.Settings, p.plannedSettings))
		} else {
			warnings = &p.notices
			warnings.add(keyspace, newSettingRisk(change, p.plannedSettings))
		}
		for _, cost := range t.Costs {
			warnings.add(keyspace, cost)
		}
		// The change stays in the plan, because PrepareWhatFits ignores mistakes. Its values are
		// those of another cluster, which shows revisions without a unit.
		if err := checkUnit(t.Name, written[t.Name]); err != nil {
			p.refuse(fieldRef{keyspace, t.Name}, "%v", err)
		}
	}
}

// mendBeforeSwitch follows a refusal that keeps a setting from a standby's copy. The refusal may
// advise a step, such as finalizing an upgrade, after which only a follower gets the setting.
const mendBeforeSwitch = "fix that before a switch, because afterwards you must set it by hand"

// passesTrial reports whether the cluster knows the setting of t, and would accept its value.
//
// If not, it records the problem in two forms: as a mistake, which Prepare reports, and as a
// sentence in p.unmet, which PrepareWhatFits reports.
func (p *planner) passesTrial(keyspace string, t ops.Trial, current map[string]string) bool {
	at := fieldRef{keyspace, t.Name}
	if _, known := current[t.Name]; !known {
		p.refuse(at, "%s", unknownWordMessage("setting", t.Name, slices.Sorted(maps.Keys(current))))
		p.unmet.add(keyspace, fmt.Sprintf("the setting %.40s is not copied, because this version does not know it",
			t.Name))
		return false
	}
	if t.Refusal != "" {
		p.refuse(at, "%s", t.Refusal)
		p.unmet.add(keyspace, fmt.Sprintf("%s %s is not copied: %s; %s", t.Name, t.Value, t.Refusal, mendBeforeSwitch))
		return false
	}
	return true
}

// addSetting adds the change of a setting, which has passed the trial t, to the phase that fits it.
func (p *planner) addSetting(change Change, t ops.Trial) {
	if change.Keyspace == "" {
		p.plannedSettings[t.Name] = t.Value
		p.add(defaulting, change, func(ctx context.Context, c Target) error {
			return c.Set(ctx, t.Name, t.Value)
		})
		return
	}

	// A keyspace's setting is normally changed in the phase creating, after the cluster's
	// settings. t.Early says that the value does not depend on those, so it is set before them.
	when := creating
	if t.Early {
		when = protecting
	}
	p.add(when, change, func(ctx context.Context, c Target) error {
		return c.SetKeyspace(ctx, change.Keyspace, t.Name, t.Value)
	})
}

// toggle plans a change of the field "open" or "suspended" of the keyspace name to the value to.
// set is the method of Target that makes the change.
func (p *planner) toggle(
	name, field string,
	to bool,
	effect certauth.Effect,
	set func(Target, context.Context, string, bool) error,
) {
	change := Change{name, field, strconv.FormatBool(!to), strconv.FormatBool(to), effect}
	when := admitting
	if change.TakesAccessAway() {
		when = protecting
	}
	// Warn of the effect, except in two cases. A restriction of a new keyspace takes nobody's
	// access away. And the commands suspend and resume need no warning, because their names say
	// what they do.
	restrictsNewKeyspace := change.TakesAccessAway() && !p.exists(name)
	isSuspendOrResume := field == "suspended" && p.file.origin != fromFile
	if !restrictsNewKeyspace && !isSuspendOrResume {
		p.rights.add(name, toggleEffects[field+" "+change.To])
	}
	p.add(when, change, func(ctx context.Context, c Target) error { return set(c, ctx, name, to) })
}
