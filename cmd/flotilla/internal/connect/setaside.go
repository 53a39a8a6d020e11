package connect

import (
	"slices"

	"flotilla/client/protocol"
	"flotilla/internal/admin/status/selection"
	"flotilla/internal/admin/status/serving"
	"flotilla/internal/format/stage"
)

// SetAsideAmong returns those of the named keyspaces that are set aside. It returns none if the
// cluster does not answer. It lists the keyspaces only if a name can be such a one's.
func (c Connection) SetAsideAmong(names []string) map[string]protocol.KeyspaceStatus {
	if !slices.ContainsFunc(names, stage.MayBeTemporary) {
		return nil
	}
	ctx, cancel := c.OperationContext()
	defer cancel()
	all, err := c.Keyspaces(selection.With(ctx, selection.Names(names...)))
	if err != nil {
		return nil
	}
	setAside := map[string]protocol.KeyspaceStatus{}
	for _, k := range all {
		if serving.IsSetAside(k) && slices.Contains(names, k.Name) {
			setAside[k.Name] = k
		}
	}
	return setAside
}
