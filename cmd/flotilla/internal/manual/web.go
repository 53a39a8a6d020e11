package manual

import (
	"bytes"
	"cmp"
	_ "embed"
	"fmt"
	"html"
	"io/fs"
	"maps"
	"net/http"
	"path"
	"slices"
	"strings"
	"sync"

	"github.com/yuin/goldmark/v2/ast"
	"github.com/yuin/goldmark/v2/extension"
	"github.com/yuin/goldmark/v2/parser"
	htmlrenderer "github.com/yuin/goldmark/v2/renderer/html"
	"github.com/yuin/goldmark/v2/text"

	"flotilla/docs"
)

//go:embed frame.html
var frame string

// Site serves the manual under /docs/, each page under the name of its Markdown file. The zero
// value is ready for use.
//
// The Markdown files are embedded in the program. A page is rendered when it is first asked for,
// into frame, which is a format string with the HTML around a page's text.
//
// Links that the last release prints must keep working. So the table named moves maps each page or
// heading that is gone to the one that replaces it.
type Site struct {
	// rendered caches the HTML of each page by name. Anyone may ask for pages, so a request must
	// not cost a rendering each time.
	rendered sync.Map
}

// ServeHTTP implements http.Handler.
func (s *Site) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Security-Policy", "default-src 'none'; style-src 'unsafe-inline'; img-src 'self'; base-uri 'none'; frame-ancestors 'none'")
	name := cmp.Or(strings.TrimPrefix(r.URL.Path, "/"+root), "README.md")
	if to, _ := moves.ofFile(name); to != "" {
		// Set the header directly. http.Redirect would make the link absolute, which loses the
		// prefix that a proxy has put before the path.
		w.Header().Set("Location", linkFrom(name, to))
		w.WriteHeader(http.StatusFound)
		return
	}
	if path.Ext(name) != ".md" {
		http.ServeFileFS(w, r, docs.Files, name)
		return
	}

	page, found := s.rendered.Load(name)
	if !found {
		source, err := fs.ReadFile(docs.Files, name)
		if err != nil {
			http.NotFound(w, r)
			return
		}
		page, _ = s.rendered.LoadOrStore(name, render(name, source, moves))
	}
	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	_, _ = w.Write(page.([]byte)) // This fails only if the client is gone.
}

// render converts the Markdown source of the named page to HTML. All links are relative, so they
// also work behind a proxy that adds a prefix to the path.
func render(name string, source []byte, moves moveTable) []byte {
	tree := parser.New(parser.WithExtensions(extension.NewTableParser())).Parse(source)
	title := anchorHeadings(tree, source)
	unlinkOutside(tree, source, name)

	var body bytes.Buffer
	renderer := htmlrenderer.New(htmlrenderer.WithExtensions(extension.NewTableHTMLRenderer()))
	_ = renderer.Render(&body, source, tree) // only the writer could fail
	return fmt.Appendf(
		nil,
		frame,
		html.EscapeString(title),
		linkFrom(name, ""),
		withOldAnchors(name, body.String(), moves),
	)
}

// anchorHeadings gives each heading in tree its anchor. It returns the first heading, which is the
// title of the page.
func anchorHeadings(tree ast.Node, source []byte) (title string) {
	for _, h := range nodesOfType[*ast.Heading](tree) {
		words := text.NewLinesFromSegments(h.Source()).Str(source)
		title = cmp.Or(title, words)
		h.SetAttribute("id", text.NewMultiLineValue(anchor(words), text.IdentityDecoder))
	}
	return title
}

// unlinkOutside replaces by its text each link of the named page that leads outside docs/. Such
// links point to source files, which the program does not embed.
func unlinkOutside(tree ast.Node, source []byte, name string) {
	for _, l := range nodesOfType[*ast.Link](tree) {
		if !strings.HasPrefix(path.Join(path.Dir(name), l.Destination.Value(source)), "..") {
			continue
		}
		parent := l.Parent()
		for l.HasChildren() {
			parent.InsertBefore(l, l.FirstChild())
		}
		parent.RemoveChild(l)
	}
}

// nodesOfType returns the nodes of type T in tree, in the order of the text.
func nodesOfType[T ast.Node](tree ast.Node) (nodes []T) {
	// Walk fails only if its callback does, and this one never does.
	_ = ast.Walk(tree, func(n ast.Node, entering bool) (ast.WalkStatus, error) {
		if node, ok := n.(T); ok && entering {
			nodes = append(nodes, node)
		}
		return ast.WalkContinue, nil
	})
	return nodes
}

// linkFrom returns the relative link that leads from the named page to target. name and target are
// both paths within docs/. For example, from "reference/cli.md" to "README.md" it is
// "../README.md".
func linkFrom(name, target string) string {
	return strings.Repeat("../", strings.Count(name, "/")) + target
}

// withOldAnchors returns body, the HTML of the named page, with the anchors of its former headings
// added, so that old links to them still work. A redirect cannot do that, because browsers do not
// send the anchor to the server. If a heading has moved within the page, its old anchor is put at
// the new heading. Otherwise the anchor is put at the foot of the page, with a link to the
// new place.
func withOldAnchors(name, body string, moves moveTable) string {
	for _, from := range slices.Sorted(maps.Keys(moves)) {
		oldID, here := strings.CutPrefix(from, name+"#")
		if !here {
			continue
		}
		if newID, samePage := strings.CutPrefix(moves[from], name+"#"); samePage {
			body = strings.Replace(body, ` id="`+newID+`">`, ` id="`+newID+`"><span id="`+oldID+`"></span>`, 1)
		} else {
			body += fmt.Sprintf(`<p class="moved" id="%s">This has moved to <a href="%s">%s</a>.</p>`,
				oldID, linkFrom(name, moves[from]), moves[from])
		}
	}
	return body
}
