package declared

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/tenant/certauth"
	"flotilla/internal/tenant/retention"
	"flotilla/internal/util/textutil"
)

// Plan is the difference between a File and a cluster.
type Plan struct {
	// State is what the plan was made from.
	State *State
	// Changes are in the order of the file.
	Changes []Change
	// Costs say what redundancy or history is given up, and Rights who gains or loses access. Each
	// is a sentence.
	Costs, Rights []string
	// Notices are warnings about changes that give nothing up, such as a new keyspace with one
	// replica. They need no confirmation.
	Notices []string
	// Replaced lists the earlier keyspaces that had data, and whose names the plan gives to empty
	// keyspaces.
	Replaced []ops.PastKeyspace
	// Unmet says what PrepareWhatFits has left out.
	Unmet []string
	// Standby says what the cluster follows, and what keeps it from that. It is nil unless the file
	// declares a standby.
	Standby *ops.StandbyPlan

	steps [phases][]step
	// accepted is set by Review, for Spelling.
	accepted map[fieldRef]string
}

// Change is one difference. Keyspace is empty for a setting of the cluster.
type Change struct {
	Keyspace string `json:"keyspace,omitempty"`
	// Field is quota, trust, home, open, suspended, standby or the name of a setting. It is
	// keyspace for a creation.
	Field string `json:"field"`
	// From is empty for what is added, and To for what is removed.
	From string `json:"from,omitempty"`
	To   string `json:"to,omitempty"`

	// effect is zero unless the change is one of access.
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

// ForPeople is String with a quota in the unit in which it was probably written: 2GB, where
// programs compare 1953125KiB. A number of revisions gets its unit too.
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

// Prepare checks all of f, and returns what it would change. Like Read, it proposes nothing. It is
// as cheap too, except that the backup is searched for each keyspace that is to be created. Its own
// errors are ErrInvalid and *HadDataError.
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

// PrepareWithoutPast is Prepare without the search of the backup. It is for a caller that has
// cheaper reasons to refuse f, and then calls Plan.CheckPast.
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

// PrepareWhatFits is Prepare for the keyspaces of another cluster. It leaves out the settings that
// this one cannot meet or does not know, where Prepare would refuse the file.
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

// planner builds a Plan.
type planner struct {
	checker
	plan      Plan
	described *ops.Description
	// cluster has the settings of the cluster as they will be.
	cluster                       map[string]string
	costs, rights, notices, unmet warningSet
	issuers                       issuers
	// created and trustBytes are what the plan adds to the catalog.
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
		checker:   checker{file: f},
		plan:      Plan{State: state},
		described: d,
		cluster:   maps.Clone(state.Settings),
	}
	p.findIssuers(q)
	p.changeSettings("", f.Cluster.Settings, state.Settings, d.Trials)
	for i := range d.Keyspaces {
		if !f.concerns(p.exists(f.Keyspaces[i].Name)) {
			continue
		}
		before := len(p.plan.Changes)
		p.keyspace(&f.Keyspaces[i], q.Keyspaces[i].Trust, &d.Keyspaces[i])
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

func (p *planner) exists(keyspace string) bool {
	_, found := p.plan.State.Keyspaces[keyspace]
	return found || keyspace == ""
}

// add adds a change to the plan, and the request that makes it to a phase. The changes of a new
// keyspace come no earlier than its creation.
func (p *planner) add(when phase, c Change, do func(context.Context, Target) error) {
	if !p.exists(c.Keyspace) {
		c.From, when = "", max(when, creating)
	}
	p.plan.Changes = append(p.plan.Changes, c)
	p.plan.steps[when] = append(p.plan.steps[when], step{c, do})
}

// keyspace plans the changes that turn current into want.
func (p *planner) keyspace(want *Keyspace, trust []ops.TrustedCA, current *ops.DescribedKeyspace) {
	name := want.Name
	if current.NameRefusal != "" {
		p.refuse(fieldRef{name, "name"}, "%s", current.NameRefusal)
	}
	if !p.exists(name) {
		p.created++
		p.add(creating, Change{Keyspace: name, Field: "keyspace"}, func(ctx context.Context, c Target) error {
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
		change := Change{Keyspace: keyspace, Field: t.Name, From: current[t.Name], To: t.Value}
		when := creating
		if t.Early {
			when = protecting
		}

		switch _, known := current[t.Name]; {
		case !known:
			p.refuse(fieldRef{keyspace, t.Name}, "%s", unknown("setting", t.Name, slices.Sorted(maps.Keys(current))))
			p.unmet.add(keyspace, fmt.Sprintf("the setting %.40s is not copied, because this version does not know it",
				t.Name))
			continue
		case t.Refusal != "":
			p.refuse(fieldRef{keyspace, t.Name}, "%s", t.Refusal)
			p.unmet.add(keyspace, fmt.Sprintf("%s %s is not copied: %s", t.Name, t.Value, t.Refusal))
			continue
		case keyspace == "":
			p.cluster[t.Name] = t.Value
			p.add(defaulting, change, func(ctx context.Context, c Target) error {
				return c.Set(ctx, t.Name, t.Value)
			})
		default:
			p.add(when, change, func(ctx context.Context, c Target) error {
				return c.SetKeyspace(ctx, keyspace, t.Name, t.Value)
			})
		}

		if p.exists(keyspace) {
			p.costs.add(keyspace, settingCost(change, p.plan.State.Settings, p.cluster))
		} else {
			p.notices.add(keyspace, newSettingRisk(change, p.cluster))
		}
		if t.Name == "compaction" {
			p.notices.add(keyspace, retention.Ambiguity(strings.TrimSpace(written[t.Name])))
		}
	}
}

func (p *planner) changeQuota(when phase, want *Keyspace, current, size int64) {
	// Check for an unchanged quota first, since a program may have set one that ParseQuota refuses.
	if n, _ := textutil.ParseSize(want.Quota); want.Quota == "" || n == current && current > 0 {
		return
	}

	name := want.Name
	quota, err := ParseQuota(want.Quota)
	if err != nil {
		p.refuse(fieldRef{name, "quota"}, "quota %v", err)
	}

	change := Change{
		Keyspace: name,
		Field:    "quota",
		From:     textutil.FormatBinarySize(current),
		To:       textutil.FormatBinarySize(quota),
	}
	set := Target.SetKeyspaceQuota
	if current == 0 {
		change.From, set = "unknown", setUnknownQuota
	}
	if quota < size {
		p.costs.add(name, "the quota is below the present size, so puts are refused")
	}

	if _, err := strconv.Atoi(want.Quota); err == nil && quota < minBareQuota {
		p.notices.add(name, fmt.Sprintf("quota %d has no unit, so it counts bytes", quota))
	}
	p.add(when, change, func(ctx context.Context, c Target) error {
		return set(c, ctx, name, quota)
	})
}

// toggle plans a change of the field "open" or "suspended".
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
	// Warn of the effect, unless the change only restricts a new keyspace, or the commands suspend
	// and resume make it, whose names say what they do.
	if (p.exists(name) || when == admitting) && (field != "suspended" || p.file.origin == fromFile) {
		p.rights.add(name, toggleEffects[field+" "+change.To])
	}
	p.add(when, change, func(ctx context.Context, c Target) error { return set(c, ctx, name, to) })
}
