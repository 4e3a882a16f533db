// Package layout has only tests. They check which packages may import which, that the pure packages
// use no clock, random number or I/O, and that the cluster's invariants name code and mutants that exist.
package layout
