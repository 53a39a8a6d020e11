package main

import (
	"encoding/json"
	"os"
	"path/filepath"

	"flotilla/internal/testutil/mutant"
)

// writeOverlay writes patched copies of the source and returns the file to pass to go build
// -overlay. Give it a whole table, whichever faults are chosen, so that runs share the build cache.
func (rn *runner) writeOverlay(faults []mutant.Mutant) (string, error) {
	patched, err := mutant.Plant(os.DirFS(rn.root), faults)
	if err != nil {
		return "", err
	}

	replace := map[string]string{}
	for file, text := range patched {
		path := filepath.Join(rn.scratch, "patched", file)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			return "", err
		}
		if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
			return "", err
		}
		replace[filepath.Join(rn.root, file)] = path
	}

	raw, err := json.Marshal(map[string]any{"Replace": replace})
	if err != nil {
		return "", err
	}
	overlay := filepath.Join(rn.scratch, "overlay.json")
	return overlay, os.WriteFile(overlay, raw, 0o644)
}
