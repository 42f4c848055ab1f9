/* Included in llex.c: a token counts as an instruction, so the count hook can abort a compilation. */

static int cairn_call_hook(lua_State *L) {
  luaD_callhook(L, LUA_HOOKCOUNT, -1);
  return 0;
}

/* The hook runs in a protected frame, out of reach of the parser's stack slots, and only while the garbage collector
   is stopped. */
static void cairn_count_token(LexState *ls) {
  lua_State *L = ls->L;
  unsigned short levels = L->nCcalls;
  int status;
  if (!(L->hookmask & LUA_MASKCOUNT) || G(L)->GCthreshold != MAX_LUMEM || --L->hookcount > 0)
    return;
  L->hookcount = L->basehookcount;
  luaD_checkstack(L, 2);
  L->nCcalls = 0; /* The hook does not count towards the source's nesting limit. */
  status = lua_cpcall(L, cairn_call_hook, NULL);
  L->nCcalls = levels;
  if (status == LUA_ERRMEM) luaD_throw(L, status);
  if (status != 0) luaX_lexerror(ls, "the compilation was ended", 0);
}
