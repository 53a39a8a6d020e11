// Package textutil reads text as people write it, and prints it safely.
//
// It reads small text files as editors and shells save them, parses sizes, durations, times and
// truth values, and suggests the word that a misspelt one was meant to be.
//
// [AppendEscaped] spells out the characters that a reader would not see: those that command a
// terminal, reorder text, break a line or have no shape. Every log and every output of the program
// passes users' text through it. [Redact] removes what may be a key, a value or a credential.
// [Command] and [ShellWord] quote what the reader may paste into a shell.
package textutil
