package flotilla

import "flotilla/internal/host/steward"

// ReplaceOption changes what Admin.ForceReplaceGroup and Admin.ForceRestoreGroup accept.
type ReplaceOption uint8

// AcceptLoss replaces a group even if only the files of a Durable machine hold the state of one of
// its replicas. The node cannot set those aside, and the machine's Close erases them.
const AcceptLoss = ReplaceOption(steward.AcceptLoss)

func replaceOptions(options []ReplaceOption) []steward.ReplaceOption {
	converted := make([]steward.ReplaceOption, len(options))
	for i, o := range options {
		converted[i] = steward.ReplaceOption(o)
	}
	return converted
}
