package testutil

import "reflect"

// Filled returns a T in which every field is set, recursively. Integers are 1, and strings are "s".
func Filled[T any]() (value T) {
	fill(reflect.ValueOf(&value).Elem())
	return value
}

func fill(v reflect.Value) reflect.Value {
	create := func(t reflect.Type) reflect.Value { return fill(reflect.New(t).Elem()) }
	switch t := v.Type(); t.Kind() {
	case reflect.Struct:
		for _, field := range v.Fields() {
			fill(field)
		}
	case reflect.Pointer:
		v.Set(create(t.Elem()).Addr())
	case reflect.Slice:
		v.Set(reflect.Append(v, create(t.Elem())))
	case reflect.Array:
		fill(v.Index(0))
	case reflect.Map:
		v.Set(reflect.MakeMap(t))
		v.SetMapIndex(create(t.Key()), create(t.Elem()))
	case reflect.String:
		v.SetString("s")
	case reflect.Bool:
		v.SetBool(true)
	default:
		v.Set(reflect.ValueOf(1).Convert(t))
	}
	return v
}
