//go:build integration

package crossings

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/format/property"
	"flotilla/internal/operator/failover"
)

// mirrorRound is a little more than the time between two comparisons of a declared standby with
// its source.
const mirrorRound = 3500 * time.Millisecond

// canDeclare reports whether the site could be declared the standby of the other one now.
func (w *crossing) canDeclare() bool {
	return w.other != nil && w.administrable() && w.other.administrable() && !w.wan.isCut()
}

// mustMirror reports whether nothing keeps the site from doing what its declaration says.
func (w *crossing) mustMirror() bool {
	return w.canDeclare() && w.takesGroups() && w.reaches(w.view().Standby().Of)
}

// covers reports whether the site's declaration may act on a name, or may have done so since the
// last step.
func (w *crossing) covers(name string) bool { return !w.declared.IsZero() && w.declared.Covers(name) }

// awaitsCopy reports whether the declaration may give a free name a keyspace at any moment.
func (w *crossing) awaitsCopy(k *tenant) bool {
	return !k.exists() && w.covers(k.name) && w.twin(k).exists()
}

var declarationSteps = []crossingStep{
	{"declare the standby", rows(ops.PlanStandby.Op, ops.SetStandby.Op), func(w *crossing, _ *tenant) int {
		if !w.canDeclare() || w.other.partitioned() {
			return 0
		}
		return 5 + weightIf(w.declared.IsZero(), 5) + weightIf(!w.declared.IsZero() && !w.reaches(w.declared.Of), 80)
	}, (*crossing).declare},
	{
		"declare no standby",
		rows(ops.SetStandby.Op),
		onCluster(3, func(w *crossing) bool { return !w.declared.IsZero() }),
		func(w *crossing, _ *tenant) {
			w.ask(nil, property.Standby)
			w.must(w.give(call(ops.SetStandby, catalog.Standby{})))
		},
	},
	{"switch --all", rows(ops.ShowStandby.Op, ops.PlanSwitch.Op, ops.Switch.Op), func(w *crossing, k *tenant) int {
		return weightIf(k.follows && !w.lacksQuorum(), 3+weightIf(w.mustFollow(k), 20))
	}, func(w *crossing, _ *tenant) { w.failOver(ops.SwitchRequest{}) }},
	{"switch --all --source-lost", rows(ops.PlanPromotion.Op, ops.Promote.Op), func(w *crossing, k *tenant) int {
		return weightIf(k.follows && !w.lacksQuorum(), 3+weightIf(w.other != nil && w.sourceIsLost(), 100))
	}, func(w *crossing, _ *tenant) {
		w.failOver(ops.SwitchRequest{SourceLost: true, IgnoreWriters: oneOf(w, false, true)})
	}},
}

// declare makes the site the standby of all keyspaces of the other one, or of all but one, as
// `flotilla apply` does.
func (w *crossing) declare(*tenant) {
	except := someOf(w, oneOf(w, 0, 1), tenantNames)
	// the model would have to know when the last declaration has ceased to act on a name
	if !w.declared.IsZero() {
		except = w.declared.Except
	}
	w.declareExcept(except)
}

func (w *crossing) declareExcept(except []string) {
	w.ask(nil, property.Standby)
	wanted := catalog.Standby{Of: w.other.urls(), Credentials: w.other.cluster.StandbyCredentials(), Except: except}
	w.note("except %v", wanted.Except)
	plan, err := ops.PlanStandby.Call(w.ctx(), w.operator(), wanted)
	w.must(err)
	if plan.Failure != "" {
		w.failf("the source cannot be read: %s", plan.Failure)
	}
	w.must(w.give(call(ops.SetStandby, plan.Declared)))
	w.declared = plan.Declared
}

// failOver is switchOver for all standbys of the site at once. Without a declaration, it names the
// source by its URLs.
func (w *crossing) failOver(request ops.SwitchRequest) {
	sourceLost := request.SourceLost
	choice, standbys, expected := failover.Choice{SourceLost: sourceLost}, w.standbys(), map[*tenant]expectedSwitch{}
	if w.declared.IsZero() {
		choice.Following = w.stored(standbys[0].group).link.Endpoints
	}

	allPass := sourceLost || w.canFailOver()
	for _, k := range standbys {
		w.ask(k, property.Link, usersProperty)
		e := w.expectSwitch(k, request)
		// A link that was made by hand may name none of the URLs, and the copy of a deleted
		// keyspace is left out.
		e.mustPass = e.mustPass &&
			k.bond == sameTenant &&
			(w.covers(k.name) || slices.Equal(w.stored(k.group).link.Endpoints, choice.Following))
		e.mustFail = e.mustFail || !w.declared.IsZero() && !w.covers(k.name)
		expected[k], allPass = e, allPass && (e.mustPass || sourceLost)
	}

	switched, runs := map[string]bool{}, 0
	err := w.giveAt(w.operator, drawnOut, func(ctx context.Context, c *client.Client) error {
		runs++
		return switchSite(ctx, loggingClient{c, w}, choice, request, switched)
	})
	w.awaitCatalog()
	for _, k := range standbys {
		e := expected[k]
		e.mustPass = e.mustPass && allPass
		said, is := switched[k.name], w.noteSwitch(k, e, err)
		// A link ends by itself once the former source follows. If the first run has lost the
		// answer, the second then finds no link.
		if is && runs > 1 && w.other.covers(k.name) && w.stored(k.group).link.State == linkwire.None {
			continue
		}
		if is != said {
			w.failf("the failover says that %s has switched: %t, and that is not so (%v)", k.name, said, err)
		}
	}
}

// switchSite is `keyspace switch --all`. It adds the keyspaces that it calls switched to a set.
func switchSite(
	ctx context.Context,
	operator loggingClient,
	choice failover.Choice,
	request ops.SwitchRequest,
	switched map[string]bool,
) error {
	site, err := failover.Find(ctx, operator, choice)
	if err != nil {
		return err
	}
	err = site.Switch(ctx, failover.Options{Request: request})
	for _, t := range site.Tenants {
		if t.Failed() {
			err = errors.Join(err, fmt.Errorf("%s: %+v", t.Name, t.Checks), t.Err)
		}
		switched[t.Name] = switched[t.Name] || t.Switched
	}
	if err != nil && slices.ContainsFunc(site.Tenants, func(t *failover.Tenant) bool { return t.Switched }) {
		return errors.Join(errInPart, err)
	}
	return err
}

// canFailOver reports whether only the checks of its standbys can refuse a planned failover.
func (w *crossing) canFailOver() bool {
	if w.declared.IsZero() {
		return true
	}
	return w.mustMirror() && w.acceptsSource() && !w.other.lacksQuorum() &&
		!slices.ContainsFunc(w.tenants, func(k *tenant) bool {
			return w.covers(k.name) && !k.follows && w.twin(k).exists() && !(k.exists() && w.twin(k).follows)
		})
}

// acceptsSource reports whether the declaration knows the other site as it is. A site that was
// restored may need an operator's consent.
func (w *crossing) acceptsSource() bool {
	return w.view().Standby().HistoryHash == w.other.view().HistoryHash()
}

// noteDeclared takes into the model that the declaration has made a standby of a free name, or of a
// keyspace that may be fenced.
func (w *crossing) noteDeclared(k *tenant) {
	group, _ := w.view().Keyspace(k.name)
	if !w.covers(k.name) || group <= max(k.group, k.former) || k.follows || k.exists() && k.fence == unfenced {
		return
	}
	twin := w.twin(k)
	w.notePassed(k, byDeclaration, w.rulingOnCopy(k))
	w.occupy(k, twin.occupant)
	k.bond = tenantDeleted
	if twin.exists() {
		k.bond, twin.bond = sameTenant, reversed
	}
	k.group, k.origin = group, ownLink
	k.content = &content{follows: true, writes: map[string]int64{}}
	k.revision = 0
	k.forgotten = false
	k.saved = nil
	w.contents[group], w.asked[propertyOf{k.name, ""}] = k.content, true
	w.interrupt(func(*modelClient) bool { return true })
}

// awaitMirror gives the declaration time to act on the last step, and takes the revocations and the
// bindings of CAs into the model. The clients then show whether those are in force.
func (w *crossing) awaitMirror() {
	if d := w.view().Standby(); !d.IsZero() {
		w.declared = d
	}
	if w.declared.IsZero() {
		return
	}
	for _, k := range w.tenants {
		w.noteAdoption(k)
	}
	w.eventually(mirrorRound, w.checkDeclaration)
	w.interrupt(func(*modelClient) bool { return true })
	w.adoptRevocations(false)
	for _, k := range filtered(w.tenants, func(k *tenant) bool { return !k.exists() }) {
		k.forgotten = !certauth.IsKeyspaceName(w.view(), k.name)
	}
}

// nameReserved is the advice for a name that a declaration covers, and that another tenant has had.
const nameReserved = "standby_conflict/name_reserved"

// reportsReserved reports whether the status says that a name gets no copy because it is reserved.
func (w *crossing) reportsReserved(k *tenant) bool {
	st, _ := w.operator().Survey(w.ctx()) // a status that has failed says nothing
	return slices.ContainsFunc(st.Findings, func(f protocol.Finding) bool {
		return stepOf(f) == nameReserved && names(f, k.name)
	})
}

// checkDeclaration fails while a keyspace of the other site that takes writes has no copy here, or
// one with other terms.
func (w *crossing) checkDeclaration() error {
	mayPass := errors.Join(w.noteLinks(), w.other.noteLinks())
	if !w.mustMirror() {
		return mayPass
	}

	for _, k := range w.tenants {
		twin := w.twin(k)
		if !w.covers(k.name) || !w.other.works(twin) || twin.follows || twin.fence != unfenced ||
			k.exists() && !w.works(k) {
			continue
		}

		switch {
		case !k.exists() && w.rulingOnCopy(k) != mustPass && w.reportsReserved(k):
			w.reused[byDeclaration+refusedSuffix] += weightIf(w.rulingOnCopy(k) == mustRefuse, 1)
		case !k.exists(), k.fence == fenced && twin.bond == sameTenant,
			k.follows && k.bond == sameTenant && w.stored(k.group).link.State == linkwire.Copying:
			mayPass = errors.Join(mayPass, fmt.Errorf("%s is declared a standby, and has no copy", k.name))
		case !k.follows || k.bond != sameTenant || !w.acceptsSource():
		case k.terms != twin.terms ||
			k.quota != twin.quota ||
			w.view().AuditsWrites(k.group) != w.other.view().AuditsWrites(twin.group):
			mayPass = errors.Join(mayPass, fmt.Errorf(
				"the copy %s has %+v and the quota %d, want %+v and %d, or audits other writes",
				k.name,
				k.terms,
				k.quota,
				twin.terms,
				twin.quota,
			))
		}
	}

	if mayPass != nil {
		st, _ := w.operator().Survey(w.ctx())
		return fmt.Errorf("%w\nfindings: %+v", mayPass, st.Findings)
	}
	return nil
}
