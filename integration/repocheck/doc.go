// Package repocheck has only tests. They read the module's sources and pages, and check them
// against the rules of CONTRIBUTING.md: the layers of packages, the sizes of files, the list of
// exported names, and the links and quotations in the manual.
package repocheck
