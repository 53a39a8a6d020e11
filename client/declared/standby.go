package declared

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"flotilla/catalog"
	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/status/survey"
)

// Standby is the section of a file that makes the cluster a standby. A standby is a cluster that
// keeps copies of the keyspaces of another cluster, its source. The section is called the
// declaration. Its fields are those of catalog.Standby: Of lists the source's addresses, and
// Keyspaces and Except are patterns that select the keyspaces to copy.
//
// A file may set the declaration, remove it by giving an empty one, or leave it alone by giving
// none (File.Standby is nil).
//
// The methods in this file add to a Plan, which lists the changes that bring the cluster in line
// with a file. A plan also has three lists of messages for the operator. Costs says what the
// changes give up, Rights says how they change access, and Notices has the other warnings.
type Standby struct {
	Of          []string `json:"of" yaml:"of,flow"`
	Credentials string   `json:"credentials,omitempty" yaml:"credentials,omitempty"`
	Keyspaces   []string `json:"keyspaces,omitempty" yaml:"keyspaces,flow,omitempty"`
	Except      []string `json:"except,omitempty" yaml:"except,flow,omitempty"`
}

// stored converts s to the form in which the catalog stores a declaration.
func (s *Standby) stored() catalog.Standby {
	return catalog.Standby{
		Of:          s.Of,
		Credentials: s.Credentials,
		Keyspaces:   s.Keyspaces,
		Except:      s.Except,
	}
}

var standbyField = fieldRef{field: "standby"}

// addStandby adds the change of the declaration, if the file f has one, to the plan. d describes
// the cluster's present state, and d.Standby is its stored declaration.
//
// addStandby also checks whether the plan's other changes affect a copy, because the standby would
// undo such a change. To learn which keyspaces are copies, it asks the cluster to compare itself
// with the source. The answer is an ops.StandbyPlan. It asks only if f has a declaration, or if the
// plan changes a keyspace that the stored declaration covers.
func (p *Plan) addStandby(ctx context.Context, c ops.Sender, f *File, d *ops.Description) (err error) {
	changesCopy := slices.ContainsFunc(p.Changes, func(c Change) bool {
		return c.Keyspace != "" && d.Standby.Covers(c.Keyspace)
	})
	var comparison ops.StandbyPlan
	switch {
	case f.Standby == nil && !changesCopy:
		return nil
	case f.Standby != nil && f.Standby.stored().IsZero():
		p.removeStandby(d)
		return nil
	case f.Standby == nil || equalsStored(f.Standby.stored(), d.Standby):
		// The declaration stays as it is, so ShowStandby is enough. Unlike PlanStandby, it works
		// with a read-only certificate.
		comparison, err = ops.ShowStandby.Call(ctx, c, ops.StandbyRequest{})
	default:
		comparison, err = ops.PlanStandby.Call(ctx, c, f.Standby.stored())
	}

	// If the cluster refuses the request as invalid (ClassUsage), report that as a mistake in the
	// file. check collects such mistakes.
	check := checker{file: f}
	if refusal, ok := errors.AsType[*client.Error](err); ok && refusal.Problem.Class == protocol.ClassUsage {
		check.refuse(standbyField, "standby: %s", refusal.Problem.Message)
	} else if err != nil {
		return err
	}
	if f.Standby != nil && err == nil {
		p.declareStandby(&check, comparison, d)
	}
	p.checkCopies(&check, comparison)
	return check.mistakes.orNil()
}

// equalsStored reports whether the declaration in a file equals the stored one. Stored URLs always
// have a scheme and a port, which the file may omit.
func equalsStored(given, stored catalog.Standby) bool {
	sameURL := func(given, stored string) bool {
		_, address, _ := strings.Cut(stored, "://")
		return slices.Contains(
			[]string{stored, address, strings.TrimSuffix(stored, ":2379"), strings.TrimSuffix(address, ":2379")},
			given,
		)
	}
	if !slices.EqualFunc(given.Of, stored.Of, sameURL) {
		return false
	}
	// Compare the remaining fields. The addresses have just been compared, and a file cannot give
	// HistoryHash, which identifies the source's history.
	given.Of, given.HistoryHash = stored.Of, stored.HistoryHash
	return given.Equal(stored)
}

// removeStandby plans to remove the stored declaration.
//
// If none is stored, that may be because a restore of the cluster has left it out
// (d.StandbyMissing). removeStandby then plans to store the empty declaration, which confirms that
// none is wanted.
func (p *Plan) removeStandby(d *ops.Description) {
	if !d.Standby.IsZero() {
		p.Costs = append(
			p.Costs,
			"cluster: new keyspaces of the source are no longer copied, nor are changes of access and revocations; "+
				"the copies keep following until you switch or delete them",
		)
		p.setStandby(Change{Field: "standby", From: describeStandby(d.Standby)}, catalog.Standby{})
	} else if d.StandbyMissing {
		p.setStandby(Change{Field: "standby", From: "missing since a restore"}, catalog.Standby{})
	}
}

const drillAdvice = "In a drill, take `standby` out of the file. " +
	"At the real standby, run `flotilla apply` once with --not-a-drill"

// declareStandby plans to store the declaration, comparison.Declared. If the source cannot be read
// (comparison.Failure), it refuses a change of the source's addresses or credentials. The patterns
// of keyspaces may change even then, and links may be adopted, because a restored standby must
// fence a lost source that returns.
//
// A restored standby may be a drill that was given the site's usual file. So a declaration that
// lets it fence the source, at once or at a later switch, needs NotADrill.
func (p *Plan) declareStandby(check *checker, comparison ops.StandbyPlan, d *ops.Description) {
	was := d.Standby
	p.Standby = &comparison
	keepsSource := slices.Equal(comparison.Declared.Of, was.Of) && comparison.Declared.Credentials == was.Credentials
	isRestoredStandby := d.StandbyMissing || len(comparison.Adopts) > 0
	switch {
	case comparison.Failure != "" && !keepsSource && len(comparison.Adopts) == 0:
		check.refuse(standbyField, "standby: %s", comparison.Failure)
	case check.file.NotADrill || comparison.Declared.Equal(was):
	case len(comparison.Fences) > 0:
		check.refuse(standbyField,
			"standby: this cluster has taken over, so the declaration would fence %s at the source. %s",
			survey.Names("keyspace", comparison.Fences), drillAdvice)
	case isRestoredStandby:
		check.refuse(standbyField,
			"standby: this cluster was restored, and with the declaration a switch fences the real source. %s", drillAdvice)
	}
	if comparison.Declared.Equal(was) {
		return
	}

	change := Change{Field: "standby", From: describeStandby(was), To: describeStandby(comparison.Declared)}
	// If the declarations differ but their descriptions are equal, they differ only in HistoryHash.
	// HistoryHash identifies the source's history, and changes when the source is rebuilt or
	// restored.
	if change.From == change.To {
		change.To = "the same source, which was rebuilt or restored"
	}
	// comparison.Update lists the copies whose settings or access differ from the source's. If the
	// plan accepts a rebuilt or restored source, they take over its access rules, so tell the
	// operator.
	acceptsRebuiltSource := was.HistoryHash != 0 && was.HistoryHash != comparison.Declared.HistoryHash
	if acceptsRebuiltSource && len(comparison.Update) > 0 {
		p.Rights = append(
			p.Rights,
			survey.Names("keyspace", comparison.Update)+
				": the copy takes the access that the source has now, even where that lets more clients in",
		)
	}
	p.setStandby(change, comparison.Declared)
}

// setStandby adds the change c to the plan, with a step that stores the given declaration. The
// change is listed first. The step runs in the phase called defaulting, which changes the settings
// of the whole cluster.
func (p *Plan) setStandby(c Change, declaration catalog.Standby) {
	p.Changes = slices.Insert(p.Changes, 0, c)
	p.steps[defaulting] = append(p.steps[defaulting], step{c, func(ctx context.Context, c Target) error {
		_, err := ops.SetStandby.Call(ctx, c, declaration)
		return err
	}})
}

// checkCopies refuses to create a keyspace in the place of a copy, and warns of changes that the
// standby would undo.
func (p *Plan) checkCopies(check *checker, comparison ops.StandbyPlan) {
	// A keyspace counts as a copy if the standby has yet to copy it (comparison.Copy), has to
	// update it (comparison.Update), or has it up to date (comparison.Current).
	isCopy := map[string]bool{}
	for _, name := range slices.Concat(comparison.Copy, comparison.Update, comparison.Current) {
		isCopy[name] = true
	}

	// The plan comes either from a file or from a single command, which is planned as if it were a
	// file. If it creates a keyspace under a copy's name, a command only gets a notice, but a file
	// is refused. Any other change to an existing copy would be undone by the standby.
	var undone, inTheWay []string
	for _, c := range p.Changes {
		if !isCopy[c.Keyspace] {
			continue
		}
		_, exists := p.State.Keyspaces[c.Keyspace]
		switch {
		case c.Creates() && check.file.origin == fromFile:
			check.refuse(
				fieldRef{c.Keyspace, "name"},
				"the standby is to copy the source's keyspace of this name, and an empty one would be in "+
					"the way: take it out of the file, or list it under standby.except",
			)
		case c.Creates():
			inTheWay = append(inTheWay, c.Keyspace)
		case exists:
			undone = append(undone, c.Keyspace)
		}
	}

	if len(inTheWay) > 0 {
		p.Notices = append(
			p.Notices,
			survey.Names("keyspace", inTheWay)+
				": the standby cannot copy the source's keyspace while this one has its name",
		)
	}
	if len(undone) > 0 {
		p.Costs = append(
			p.Costs,
			survey.Names("keyspace", slices.Compact(undone))+
				": the standby sets the source's values again, so change them there",
		)
	}
}

// describeStandby returns s in words, for the list of changes. It returns "" if s declares nothing.
func describeStandby(s catalog.Standby) string {
	if s.IsZero() {
		return ""
	}
	text := "of " + strings.Join(s.Of, ",")
	if s.Credentials != "" {
		text += " with " + s.Credentials
	}
	if len(s.Keyspaces) > 0 {
		text += fmt.Sprintf(" for %s", strings.Join(s.Keyspaces, ","))
	}
	if len(s.Except) > 0 {
		text += fmt.Sprintf(" except %s", strings.Join(s.Except, ","))
	}
	return text
}
