package dryrun

import (
	"maps"
	"slices"

	"flotilla/catalog"
	"flotilla/catalog/steward"
	"flotilla/internal/admin/ops"
	"flotilla/internal/tenant/retention"
	"flotilla/internal/util/textutil"
	"flotilla/raft/wire"
)

func settingsOf(v *catalog.View, g *catalog.Group) (list []ops.Setting) {
	values := steward.SettingsOf(v, g)
	for _, name := range slices.Sorted(maps.Keys(values)) {
		list = append(list, ops.Setting{Name: name, Value: values[name]})
	}
	return list
}

// tryCluster tries the settings of the cluster, and returns the catalog as it would be with them.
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

// tryExisting tries the settings of an existing keyspace. now and after are the catalog before and
// after the cluster's settings change.
//
// The keyspace must never have a wrong value in between, such as a compaction that the declaration
// exempts it from. So there are two rounds. Values of its own are set before the cluster's change,
// and are marked Early. The rest, which includes every return to an inherited value, is set
// afterwards.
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
	return append(trials, tryAll(after, &g, wanted)...)
}

// tryAll applies the wanted values to g, and returns a trial for each that differs. A refused value
// is tried again after the others, because fewer voters may free a node for a read replica, and the
// other way round.
func tryAll(v *catalog.View, g *catalog.Group, wanted []ops.Setting) (trials []ops.Trial) {
	for {
		var refused []ops.Trial
		var again []ops.Setting
		for _, s := range wanted {
			was, known := steward.SettingsOf(v, g)[s.Name]
			// Accept the current value even if the nodes cannot meet it any more.
			if known && was == s.Value {
				continue
			}
			if next, err := try(v, *g, s); err != nil {
				refused = append(refused, ops.Trial{Setting: s, Refusal: reason(err)})
				again = append(again, s)
			} else {
				// Read the value back in its normal form. It may turn out to equal the old one.
				s.Value = steward.SettingsOf(v, &next)[s.Name]
				if s.Value != was {
					*g, trials = next, append(trials, ops.Trial{Setting: s})
				}
			}
		}

		// Stop when nothing is left, or when a whole round has made no progress.
		if len(again) == len(wanted) {
			return append(trials, refused...)
		}
		wanted = again
	}
}

// try returns g with the setting s. It also accepts durations like 2d, as the command line does,
// and false for off, which is what tools for YAML 1.1 turn off into.
func try(v *catalog.View, g catalog.Group, s ops.Setting) (catalog.Group, error) {
	next, err := steward.TrySetting(v, g, s.Name, s.Value)
	if wire.CodeOf(err) != wire.CodeBadRequest {
		return next, err
	}
	// The value was not understood. Respell it and try once more. A single character, such as 1 or
	// 0, is not taken for a boolean.
	if on, ok := textutil.ParseBool(s.Value); ok && len(s.Value) > 1 {
		s.Value = "off"
		if on {
			s.Value = "on"
		}
	} else if d, ok := textutil.ParseDuration(s.Value); ok {
		s.Value = d.String()
	}
	if next, second := steward.TrySetting(v, g, s.Name, s.Value); wire.CodeOf(second) != wire.CodeBadRequest {
		return next, second
	}
	// Report the error for the value as it was written.
	return g, err
}
