package report

import (
	"fmt"
	"html"
	"io"
)

// WriteHTML writes the page.
func (r Run) WriteHTML(w io.Writer) error {
	_, err := fmt.Fprintf(w, "<!doctype html><pre>passed: %t\n%s</pre>\n", r.Passed(), html.EscapeString(Markdown(r.Kinds())))
	return err
}
