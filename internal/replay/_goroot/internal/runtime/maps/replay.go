package maps

import (
	"internal/abi"
	"unsafe"
)

// replayHash replaces typ.Hasher. Addresses differ between runs, and must not decide the order of
// a map. All keys that may contain one therefore have the same hash. Such a map is searched
// linearly, and must fit into one table.
func replayHash(typ *abi.MapType, key unsafe.Pointer, seed uintptr) uintptr {
	hash := typ.Hasher(key, seed) // panics if the key is not hashable
	if hashesAddress(typ.Key) {
		return 0
	}
	return hash
}

func hashesAddress(typ *abi.Type) bool {
	if !typ.Pointers() {
		return false
	}
	switch typ.Kind() {
	case abi.String:
		return false
	case abi.Array:
		return hashesAddress(typ.Elem())
	case abi.Struct:
		for _, field := range typ.StructType().Fields {
			if hashesAddress(field.Typ) {
				return true
			}
		}
		return false
	}
	return true
}
