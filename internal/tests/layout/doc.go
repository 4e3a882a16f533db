// Package layout has only tests. They check which packages may import which, and that the pure packages
// use no clock, random number or I/O.
package layout
