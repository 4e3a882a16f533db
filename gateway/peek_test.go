package gateway

import (
	"reflect"
	"sync"
)

// peek returns a number from a struct of another package: the value of an unexported field, or its
// length. If the struct has a mutex mu, peek holds it meanwhile.
func peek[T any](of *T, field string) int {
	s := reflect.ValueOf(of).Elem()
	if f := s.FieldByName("mu"); f.IsValid() {
		mu := (*sync.Mutex)(f.Addr().UnsafePointer())
		mu.Lock()
		defer mu.Unlock()
	}
	f := s.FieldByName(field)
	if f.CanInt() {
		return int(f.Int())
	}
	return f.Len()
}
