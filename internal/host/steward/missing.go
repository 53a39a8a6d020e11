package steward

import (
	"context"
	"slices"

	"flotilla/catalog"
	"flotilla/internal/admin/tenant/settings"
	"flotilla/internal/format/property"
	"flotilla/raft/wire"
)

// NoteMissing records that a restore has not brought back the properties in missing, such as the
// backup. They are those of the named keyspace, or of the cluster if keyspace is empty. Status
// reports them until an operator sets them.
//
// It first removes the records of the properties named in back, which are not missing any more.
// NoteMissing, SettleMissing and SettingOf are exported for flotilla's own packages.
func (a *Admin) NoteMissing(ctx context.Context, keyspace string, missing []catalog.Missing, back ...string) error {
	if err := catalog.CheckKeyspaceName(keyspace); err != nil && keyspace != "" {
		return badRequest("%v", err)
	}
	var change catalog.SetMissing
	for _, m := range missing {
		// Only a property with advice on how to bring it back (Back) can be recorded as missing.
		if p := property.Of(keyspace).Find(m.Name); p == nil || p.Back == "" {
			return badRequest("%.64q is not a property that can be recorded as missing", m.Name)
		}
		m.Keyspace = keyspace
		change.Missing = catalog.WithMissing(change.Missing, m)
	}

	for _, name := range back {
		change.Back = catalog.WithMissing(change.Back, catalog.Missing{Keyspace: keyspace, Name: name})
	}
	return a.decideAndPropose(ctx, func(*catalog.View) (catalog.Change, error) {
		return change, nil
	})
}

// SettleMissing records that the named properties are not missing any more. Call it after an
// operator has set them, even to the values that they had. If none of them was missing, it proposes
// nothing.
func (a *Admin) SettleMissing(ctx context.Context, keyspace string, names ...string) error {
	meta, _ := a.s.cfg.Meta.View().FindGroup(wire.MetadataGroup)
	named := func(m catalog.Missing) bool {
		return m.Keyspace == keyspace && slices.Contains(names, m.Name)
	}
	if !slices.ContainsFunc(meta.Missing, named) {
		return nil
	}
	return a.NoteMissing(ctx, keyspace, nil, names...)
}

// SettingOf returns the value that the named setting has in the keyspace's settings w, as the text
// that Admin.SetKeyspace takes. It is empty if there is no such setting.
func SettingOf(w catalog.GroupSettings, name string) string {
	s := settings.Keyspace.Find(name)
	if s == nil {
		return ""
	}
	return s.ShowIn(w)
}
