package aside

import (
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"flotilla/internal/sys/fileutil"
)

// LabelFile is the file of a data directory that lists the labels with which the operator has told
// the node to start empty. It has one quoted label to a line. A label acts only once, because it
// may be left in the node's settings.
const LabelFile = "start-empty"

func readLabels(dataDir string) (string, error) {
	text, err := os.ReadFile(filepath.Join(dataDir, LabelFile))
	if isAbsent(err) {
		return "", nil
	}
	return string(text), err
}

func listsLabel(text, label string) bool {
	return slices.Contains(strings.Split(text, "\n"), strconv.QuoteToASCII(label))
}

// LabelIsUsed reports whether UseLabel has stored the label in the data directory.
func LabelIsUsed(dataDir, label string) (bool, error) {
	text, err := readLabels(dataDir)
	return listsLabel(text, label), err
}

// UseLabel durably adds the label to those of the data directory.
func UseLabel(dataDir, label string) error {
	text, err := readLabels(dataDir)
	if err != nil || listsLabel(text, label) {
		return err
	}
	text += strconv.QuoteToASCII(label) + "\n"
	return fileutil.WriteAtomic(filepath.Join(dataDir, LabelFile), []byte(text))
}
