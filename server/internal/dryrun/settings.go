package dryrun

import (
	"maps"
	"slices"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/tenant/retention"
	"flotilla/internal/host/steward"
	"flotilla/internal/util/textutil"
	"flotilla/raft/wire"
)

// settingsOf returns the current settings of g, sorted by name.
func settingsOf(v *catalog.View, g *catalog.Group) (list []ops.Setting) {
	values := steward.SettingsOf(v, g)
	for _, name := range slices.Sorted(maps.Keys(values)) {
		list = append(list, ops.Setting{Name: name, Value: values[name]})
	}
	return list
}

// tryCluster tries the wanted settings of the cluster. It returns the trials, and the catalog as it
// would be with those settings.
//
// `flotilla apply` sends a declaration of the settings that the cluster and its keyspaces should
// have, and asks what would change. To try a setting is to apply it to a copy of the catalog's
// record of a group, without proposing anything. The result is an ops.Trial for each value that
// would change or be refused. The client later makes the changes in the order of the trials.
//
// A keyspace inherits a setting from the cluster unless it has a value of its own.
func tryCluster(v *catalog.View, wanted []ops.Setting) ([]ops.Trial, *catalog.View) {
	meta, found := v.FindGroup(wire.MetadataGroup)
	trials := tryAll(v, &meta, wanted)
	if len(trials) == 0 || !found {
		return trials, v
	}
	after := *v
	// The cluster's settings are those of group 0, which is the first in the list.
	after.Groups = slices.Concat([]catalog.Group{meta}, v.Groups[1:])
	return trials, &after
}

// tryExisting tries the wanted settings of the existing keyspace g. now and after are the catalog
// before and after the cluster's settings change.
//
// The keyspace must never have a wrong value in between. For example, a declaration turns on
// compaction for the cluster, and turns it off for this keyspace. If the cluster's change came
// first, the keyspace could be compacted meanwhile. So there are two rounds:
//
//  1. The keyspace's own values are set before the cluster's change. Their trials are marked Early.
//  2. The rest is set after the cluster's change. That is each setting that goes back to being
//     inherited, and each that was refused in the first round.
func tryExisting(now, after *catalog.View, g catalog.Group, wanted []ops.Setting) (trials []ops.Trial) {
	own := slices.DeleteFunc(slices.Clone(wanted), func(s ops.Setting) bool {
		return retention.Inherits(s.Value)
	})
	for _, t := range tryAll(now, &g, own) {
		t.Early = true
		if t.Refusal == "" {
			trials = append(trials, t)
		}
	}
	// g has the values of the first round by now, so tryAll skips those.
	return append(trials, tryAll(after, &g, wanted)...)
}

// tryAll applies the wanted values to *g, and returns a trial for each that differs from the
// current value.
//
// A refused value is tried again after the others, because one setting can make room for another.
// For example, lowering the number of voters may free a node for a read replica, and the other
// way round.
func tryAll(v *catalog.View, g *catalog.Group, wanted []ops.Setting) (trials []ops.Trial) {
	for {
		var refused []ops.Trial
		var again []ops.Setting
		for _, s := range wanted {
			was, known := steward.SettingsOf(v, g)[s.Name]
			// Skip a value that is set already. Trying it could fail, for example if the cluster
			// has lost nodes since it was set.
			if known && was == s.Value {
				continue
			}
			next, err := try(v, *g, s)
			if err != nil {
				refused = append(refused, ops.Trial{Setting: s, Refusal: reason(err)})
				again = append(again, s)
				continue
			}
			// Read the value back in its normal form. It may turn out to equal the old one.
			s.Value = steward.SettingsOf(v, &next)[s.Name]
			if s.Value != was {
				*g = next
				trials = append(trials, ops.Trial{Setting: s})
			}
		}

		// Stop if every value of this round was refused. That includes the case that none was left.
		if len(again) == len(wanted) {
			return append(trials, refused...)
		}
		wanted = again
	}
}

// try returns a copy of g with the setting s. It also accepts true and false for on and off,
// because tools for YAML 1.1 rewrite on and off to those words.
func try(v *catalog.View, g catalog.Group, s ops.Setting) (catalog.Group, error) {
	next, err := steward.TrySetting(v, g, s.Name, s.Value)
	if wire.CodeOf(err) != wire.CodeBadRequest {
		return next, err
	}
	// The value was not understood. Convert it to the usual spelling, and try once more. A single
	// character, such as 1 or 0, is a boolean only for a toggle. Elsewhere it may be a number.
	if on, ok := textutil.ParseBool(s.Value); ok && (len(s.Value) > 1 || isToggle(v, g, s.Name)) {
		s.Value = "off"
		if on {
			s.Value = "on"
		}
	}
	if next, second := steward.TrySetting(v, g, s.Name, s.Value); wire.CodeOf(second) != wire.CodeBadRequest {
		return next, second
	}
	// Report the error for the value as it was written.
	return g, err
}

// isToggle reports whether a setting is either on or off. Others may be off too, but never "on".
func isToggle(v *catalog.View, g catalog.Group, name string) bool {
	_, err := steward.TrySetting(v, g, name, "on")
	return wire.CodeOf(err) != wire.CodeBadRequest
}
