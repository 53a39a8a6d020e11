package repocheck_test

import (
	"go/ast"
	"go/token"
	"go/types"
	"iter"
	"path"
	"regexp"
	"slices"
	"strings"
	"unicode"
)

var (
	// textName matches the names of the fields and parameters that hold a text for people.
	textName = regexp.MustCompile(
		`^(Text|Next|Error|(?i:details?|message|hint|advice|why|reason|problems?|notes?|warnings?|costs?|sentences?))$`)
	// searchName matches the functions of packages strings and bytes that look for one string in
	// another.
	searchName = regexp.MustCompile(
		`^(Contains|Count|Cut|Has|Index|LastIndex|Replace|NewReplacer|Split|Trim(Prefix|Suffix)|Equal|Compare|Lines)`)

	// layoutName matches those of them that only indent or punctuate a text, if what they look for
	// has no letters.
	layoutName = regexp.MustCompile(`^(ReplaceAll|TrimPrefix|TrimSuffix|HasSuffix)$`)
	// matchName matches the methods of regexp.Regexp and strings.Replacer that search.
	matchName = regexp.MustCompile(`^(Match|MatchString|Find(All|String|Submatch|Index)\w*|Replace|ReplaceAll\w*|Split)$`)
	// phrase matches two words, or a word beside a part that varies (see stringOf). A single word
	// before a space, such as "Bearer ", is usually part of a protocol.
	phrase = regexp.MustCompile(`[a-z]{2}[:,;]? [a-z]{2}|\b[a-z]{2,} \x00|\x00[:,;]? [a-z]{2}`)
	// sentence matches four words. Shorter strings that are compared whole are usually names, such
	// as "etcd lease grant".
	sentence = regexp.MustCompile(`([a-z]+[:,;]? ){3}[a-z]`)
)

// textMatch is a place where code searches or compares a text that was written for people.
type textMatch struct {
	place string // "file function", or "file variable" outside functions
	node  ast.Node
}

// textFinder finds the text matches in a set of files.
//
// Type checking the product would take too long, so it goes by syntax. An expression is a text if
// it calls Error or Message, if it is a field or parameter that textName matches, or if it is
// computed from a text. An expression is prose if it is a literal of several words, or if it
// is computed from one. A local variable is whatever its function assigns to it anywhere.
type textFinder struct {
	// globals holds the values of constants and variables, by "folder.name".
	globals map[string]global
	// stringFields tells whether a package has a field of this name that holds strings, by
	// "folder.name". It is false if all such fields have other types, as Progress.Next in raft has.
	stringFields map[string]bool
}

type global struct {
	file  sourceFile
	value ast.Expr
}

func findTextMatches(files []sourceFile) []textMatch {
	finder := textFinder{globals: map[string]global{}, stringFields: map[string]bool{}}
	for _, f := range files {
		finder.learn(f)
	}

	var matches []textMatch
	for _, f := range files {
		for name, decl := range declarations(f) {
			scope := finder.scopeOf(f, decl)
			for n := range ast.Preorder(decl) {
				if scope.isMatch(n) {
					matches = append(matches, textMatch{place: f.path + " " + name, node: n})
				}
			}
		}
	}
	return matches
}

// declarations yields the functions, constants and variables of f with their names.
func declarations(f sourceFile) iter.Seq2[string, ast.Node] {
	return func(yield func(string, ast.Node) bool) {
		ast.Inspect(f.ast, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.FuncDecl:
				yield(n.Name.Name, n)
				return false
			case *ast.ValueSpec:
				yield(n.Names[0].Name, n)
				return false
			}
			return true
		})
	}
}

// learn records the globals and fields that f declares.
func (t textFinder) learn(f sourceFile) {
	for _, decl := range declarations(f) {
		if spec, ok := decl.(*ast.ValueSpec); ok && len(spec.Names) == len(spec.Values) {
			for i, name := range spec.Names {
				t.globals[f.pkg()+"."+name.Name] = global{f, spec.Values[i]}
			}
		}
	}

	for n := range ast.Preorder(f.ast) {
		record, ok := n.(*ast.StructType)
		if !ok {
			continue
		}
		for _, field := range record.Fields.List {
			for _, name := range field.Names {
				key := f.pkg() + "." + name.Name
				t.stringFields[key] = t.stringFields[key] || holdsStrings(field.Type)
			}
		}
	}
}

func holdsStrings(typ ast.Expr) bool {
	return strings.TrimLeft(types.ExprString(typ), "[].") == "string"
}

// textScope knows the local names of one declaration.
type textScope struct {
	textFinder
	file sourceFile
	// assigned holds all that is assigned to each local name.
	assigned map[string][]ast.Expr
	// textParams holds the parameters that are texts by their name.
	textParams map[string]bool
}

func (t textFinder) scopeOf(f sourceFile, decl ast.Node) textScope {
	s := textScope{textFinder: t, file: f, assigned: map[string][]ast.Expr{}, textParams: map[string]bool{}}
	assign := func(to, value ast.Expr) {
		if name, ok := to.(*ast.Ident); ok && name.Name != "_" {
			s.assigned[name.Name] = append(s.assigned[name.Name], value)
		}
	}

	for n := range ast.Preorder(decl) {
		switch n := n.(type) {
		case *ast.AssignStmt:
			for i, to := range n.Lhs {
				assign(to, n.Rhs[min(i, len(n.Rhs)-1)])
			}
		case *ast.ValueSpec:
			for i, value := range n.Values {
				assign(n.Names[i], value)
			}
		case *ast.RangeStmt:
			assign(n.Value, n.X)
		case *ast.FuncType:
			for _, param := range n.Params.List {
				for _, name := range param.Names {
					s.textParams[name.Name] = holdsStrings(param.Type) && textName.MatchString(name.Name)
				}
			}
		case *ast.CallExpr:
			// In slices.ContainsFunc(list, func(x string) bool {...}), x comes from list.
			if pkg, _ := calledName(n); pkg != "slices" || len(n.Args) != 2 {
				continue
			}
			if callback, ok := n.Args[1].(*ast.FuncLit); ok {
				for _, param := range callback.Type.Params.List {
					for _, name := range param.Names {
						assign(name, n.Args[0])
					}
				}
			}
		}
	}
	return s
}

// calledName splits the function of a call like x.F(...). Other calls have only a name, or nothing.
func calledName(call *ast.CallExpr) (qualifier, name string) {
	if selector, ok := call.Fun.(*ast.SelectorExpr); ok {
		return types.ExprString(selector.X), selector.Sel.Name
	}
	return "", types.ExprString(call.Fun)
}

// isMatch reports whether n searches or compares a text, or searches for prose.
func (s textScope) isMatch(n ast.Node) bool {
	switch n := n.(type) {
	case *ast.BinaryExpr:
		return (n.Op == token.EQL || n.Op == token.NEQ) && s.comparesText(n.X, n.Y)
	case *ast.SwitchStmt:
		for _, clause := range n.Body.List {
			for _, value := range clause.(*ast.CaseClause).List {
				if n.Tag != nil && s.comparesText(n.Tag, value) {
					return true
				}
			}
		}
	case *ast.CallExpr:
		return s.searchesText(n)
	}
	return false
}

func (s textScope) comparesText(a, b ast.Expr) bool {
	if isBlank(a) || isBlank(b) {
		return false
	}
	return s.isComparedText(a, b) || s.isComparedText(b, a)
}

// isBlank reports whether e is "", nil or a number.
func isBlank(e ast.Expr) bool {
	if literal, ok := e.(*ast.BasicLit); ok {
		return literal.Kind != token.STRING || stringOf(literal) == ""
	}
	return types.ExprString(e) == "nil"
}

// isComparedText reports whether e is a text or a literal sentence, given that it is compared with
// other. A named constant is no sentence here, because rewording it changes both sides.
func (s textScope) isComparedText(e, other ast.Expr) bool {
	// Many a reason is a code, as those of x509 and Kubernetes are. Codes are compared with names.
	_, withLiteral := other.(*ast.BasicLit)
	if strings.HasSuffix(strings.ToLower(types.ExprString(e)), "reason") && !withLiteral {
		return false
	}
	return s.isText(e) || sentence.MatchString(stringOf(e))
}

func (s textScope) searchesText(call *ast.CallExpr) bool {
	if len(call.Args) == 0 {
		return false
	}

	qualifier, name := calledName(call)
	subject := call.Args[0]
	switch qualifier {
	case "strings", "bytes":
		if name == "NewReplacer" {
			return s.replacesProse(call.Args)
		}
		if !searchName.MatchString(name) {
			return false
		}
		if len(call.Args) == 1 {
			return s.holdsText(subject)
		}
		sought := call.Args[1]
		if layoutName.MatchString(name) && isPunctuation(sought) {
			return false
		}
		return s.holdsText(subject) || s.holdsText(sought) || s.isProse(sought)
	case "slices":
		return (name == "Contains" || name == "Index") && (s.isText(subject) || s.comparesText(subject, call.Args[1]))
	case "regexp":
		return s.isProse(subject) || len(call.Args) > 1 && s.holdsText(call.Args[1])
	case "fmt":
		return strings.HasPrefix(name, "Sscan") && (s.holdsText(subject) || s.isProse(call.Args[1]))
	}
	return matchName.MatchString(name) && s.holdsText(subject)
}

func isPunctuation(e ast.Expr) bool {
	_, isLiteral := e.(*ast.BasicLit)
	return isLiteral && !strings.ContainsFunc(stringOf(e), unicode.IsLetter)
}

// holdsText reports whether the string e is a text, or the result of any function of one.
func (s textScope) holdsText(e ast.Expr) bool {
	call, isCall := e.(*ast.CallExpr)
	return s.isText(e) || isCall && slices.ContainsFunc(call.Args, s.holdsText)
}

// replacesProse reports whether one of the old strings among the pairs of a strings.Replacer is
// prose.
func (s textScope) replacesProse(pairs []ast.Expr) bool {
	for pair := range slices.Chunk(pairs, 2) {
		if s.isProse(pair[0]) {
			return true
		}
	}
	return false
}

func (s textScope) isText(e ast.Expr) bool {
	return s.comesFrom(e, map[ast.Expr]bool{}, func(s textScope, e ast.Expr) bool {
		switch e := e.(type) {
		case *ast.Ident:
			return s.textParams[e.Name]
		case *ast.SelectorExpr:
			return s.isTextField(e.Sel.Name)
		case *ast.CallExpr:
			qualifier, name := calledName(e)
			if qualifier == "fmt" && strings.HasPrefix(name, "Sprint") {
				return slices.ContainsFunc(e.Args, func(arg ast.Expr) bool { return types.ExprString(arg) == "err" })
			}
			if name == "Error" || name == "Message" {
				return len(e.Args) == 0
			}
			return name == "ErrorMessage" || name == "ErrorDesc"
		}
		return false
	})
}

// isTextField reports whether a field of this name holds a text. The nearest packages that have
// such a field decide whether it is a string: that of the file, or else those that the file
// imports.
func (s textScope) isTextField(name string) bool {
	if isString, declared := s.stringFields[s.file.pkg()+"."+name]; declared {
		return isString && (textName.MatchString(name) || name == "text" || name == "next")
	}
	if !textName.MatchString(name) {
		return false
	}

	hasOtherType := false
	for _, spec := range s.file.ast.Imports {
		folder, _ := ourPackage(stringOf(spec.Path))
		isString, declared := s.stringFields[folder+"."+name]
		if isString {
			return true
		}
		hasOtherType = hasOtherType || declared
	}
	return !hasOtherType
}

func (s textScope) isProse(e ast.Expr) bool {
	return s.comesFrom(e, map[ast.Expr]bool{}, func(_ textScope, e ast.Expr) bool {
		return phrase.MatchString(stringOf(e))
	})
}

// comesFrom reports whether e, or something that its characters come from, is a source.
func (s textScope) comesFrom(e ast.Expr, seen map[ast.Expr]bool, isSource func(textScope, ast.Expr) bool) bool {
	if seen[e] {
		return false
	}
	seen[e] = true
	if isSource(s, e) {
		return true
	}

	if g, found := s.globalOf(e); found {
		return textScope{textFinder: s.textFinder, file: g.file}.comesFrom(g.value, seen, isSource)
	}
	return slices.ContainsFunc(s.partsOf(e), func(part ast.Expr) bool { return s.comesFrom(part, seen, isSource) })
}

// globalOf returns the constant or variable of the product that e names.
func (s textScope) globalOf(e ast.Expr) (g global, found bool) {
	switch e := e.(type) {
	case *ast.Ident:
		if s.assigned[e.Name] == nil {
			g, found = s.globals[s.file.pkg()+"."+e.Name]
		}
	case *ast.SelectorExpr:
		for _, spec := range s.file.ast.Imports {
			folder, ours := ourPackage(stringOf(spec.Path))
			if ours && path.Base(stringOf(spec.Path)) == types.ExprString(e.X) {
				g, found = s.globals[folder+"."+e.Sel.Name]
			}
		}
	}
	return g, found
}

// passesText matches the functions whose result has characters of their arguments.
var passesText = regexp.MustCompile(
	`^(string|\[\]byte|append|cmp\.Or|fmt\.Sprint\w*|slices\.(Clone|Concat)|(strings|bytes)\.(To|Trim|Fields|Join|Split|Replace)\w*)$`)

// partsOf returns the expressions whose characters e passes on.
func (s textScope) partsOf(e ast.Expr) []ast.Expr {
	switch e := e.(type) {
	case *ast.Ident:
		return s.assigned[e.Name]
	case *ast.ParenExpr:
		return []ast.Expr{e.X}
	case *ast.IndexExpr:
		return []ast.Expr{e.X}
	case *ast.SliceExpr:
		return []ast.Expr{e.X}
	case *ast.CompositeLit:
		if e.Type != nil && holdsStrings(e.Type) {
			return e.Elts
		}
	case *ast.BinaryExpr:
		if e.Op == token.ADD {
			return []ast.Expr{e.X, e.Y}
		}
	case *ast.CallExpr:
		if passesText.MatchString(types.ExprString(e.Fun)) {
			return e.Args
		}
	}
	return nil
}
