package versions

import (
	"bytes"
	"fmt"

	"flotilla"
)

// Declare makes cfg that of a program which knows the given machine version. Only version 2 and
// later ones recognise the new commands, and an older program's Vet accepts anything.
func Declare(cfg *flotilla.Config, knows uint32) {
	cfg.MachineVersion = knows
	cfg.Vet = func(command []byte) error {
		if knows >= 2 && bytes.HasPrefix(command, []byte(Mark)) {
			return fmt.Errorf("%q: %w", command, flotilla.NeedsVersion(2))
		}
		return nil
	}
}
