package catalog

// warnings lists the conditions that do not affect the cluster now, but would make a later
// failure worse. Each is one line that says what to do.
func (c *Catalog) warnings(reports Reports) (warnings []string) {
	for _, check := range warningChecks {
		warnings = append(warnings, check(c, reports)...)
	}
	return warnings
}

// warningChecks holds a function for each kind of warning, in the order in which they are shown.
var warningChecks = []func(*Catalog, Reports) []string{
	(*Catalog).diskWarnings,
	(*Catalog).zoneWarnings,
	(*Catalog).peersWarnings,
	(*Catalog).sizeWarnings,
}
