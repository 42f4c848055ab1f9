"""A Django shop with sessions, a cache, Celery, RQ and a LangGraph agent.

`SHOP_URL` names the cluster, `SHOP_DATABASES` the databases of the jobs, the cache and the
sessions, and `SHOP_DIR` where the workers note their jobs.
"""

import os
from pathlib import Path
from typing import Any

import cairn_kv
import django
import redis
import rq
from cairn_kv.langgraph import CairnSaver
from celery import Celery
from django.conf import settings
from django.core.cache import cache
from django.http import HttpRequest, JsonResponse
from django.urls import path
from langgraph.graph import START, MessagesState, StateGraph

URL = os.environ["SHOP_URL"]
JOBS, CACHE, SESSIONS = (f"{URL}/{db}" for db in os.environ["SHOP_DATABASES"].split())
BACKEND = "django.core.cache.backends.redis.RedisCache"

settings.configure(
    SECRET_KEY="shop",
    ALLOWED_HOSTS=["testserver"],
    ROOT_URLCONF=__name__,
    MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware"],
    SESSION_ENGINE="django.contrib.sessions.backends.cache",
    SESSION_CACHE_ALIAS="sessions",
    CACHES={
        "default": {"BACKEND": BACKEND, "LOCATION": CACHE, "TIMEOUT": None},
        "sessions": {"BACKEND": BACKEND, "LOCATION": SESSIONS},
    },
)
django.setup()

app = Celery("shop", broker=JOBS, backend=JOBS)
app.conf.result_expires = 30
invoices = rq.Queue("invoices", connection=redis.Redis.from_url(JOBS))


def note(kind: str, order: str) -> None:
    with Path(os.environ["SHOP_DIR"], kind).open("a") as done:
        print(order, file=done)


@app.task(name="ship")  # type: ignore[untyped-decorator]
def ship(order: str) -> None:
    note("celery", order)


def answer(state: MessagesState) -> dict[str, Any]:
    return {"messages": [("ai", str(len(state["messages"])))]}


builder = StateGraph(MessagesState).add_node(answer).add_edge(START, "answer")
agent = builder.compile(checkpointer=CairnSaver(cairn_kv.connect(URL)))


def buy(request: HttpRequest, user: str, item: int) -> JsonResponse:
    price = cache.get_or_set(f"price:{item}", 3 * item)
    request.session["orders"] = orders = request.session.get("orders", 0) + 1
    ship.delay(f"{user}-{orders}")
    invoices.enqueue(note, "rq", f"{user}-{orders}", result_ttl=30)
    return JsonResponse({"price": price, "orders": orders})


def ask(_: HttpRequest, user: str) -> JsonResponse:
    thread: dict[str, Any] = {"thread_id": user}
    if JOBS != CACHE:
        thread["cairn_database"] = f"user:{user}"
    state = agent.invoke({"messages": [("user", "Where is my order?")]}, {"configurable": thread})
    return JsonResponse({"remembered": int(state["messages"][-1].content)})


urlpatterns = [path("buy/<user>/<int:item>", buy), path("ask/<user>", ask)]
