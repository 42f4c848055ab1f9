/* Included in lvm.c: the string order of the C locale, without a call for each zero byte. */

static int l_strcmp(const TString *left, const TString *right) {
  size_t m = left->tsv.len;
  size_t n = right->tsv.len;
  int order = memcmp(getstr(left), getstr(right), m < n ? m : n);
  return order != 0 ? order : (m > n) - (m < n);
}
