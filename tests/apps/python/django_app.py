"""The cache of Django, with its own backend or with django-redis."""

import sys
from concurrent.futures import ThreadPoolExecutor

from django.conf import settings
from django.core.cache import cache

import workload

BACKENDS = {"builtin": "django.core.cache.backends.redis.RedisCache", "django-redis": "django_redis.cache.RedisCache"}
PAGES = {f"page:{number}": {"number": number} for number in range(30)}


def check_cache():
    assert cache.add("user", ["Ada"]) and not cache.add("user", ["Bob"])
    assert cache.get("user") == ["Ada"] and cache.get_or_set("other", 7) == 7
    cache.set_many(PAGES)
    assert cache.get_many([*PAGES, "absent"]) == PAGES
    cache.delete_many(list(PAGES)[:10])
    assert len(cache.get_many(PAGES)) == 20
    cache.set("visits", 0)
    with ThreadPoolExecutor(4) as pool:
        assert sorted(pool.map(lambda _: cache.incr("visits"), range(40))) == list(range(1, 41))
    assert cache.touch("user", 1)
    workload.wait_until("the entry expires", lambda: not cache.has_key("user"))


def check_extensions():
    assert 0 < cache.ttl("other") <= 300
    assert cache.persist("other") and cache.ttl("other") is None
    assert sorted(cache.keys("page:*")) == sorted(cache.iter_keys("page:*")) == sorted(list(PAGES)[10:])
    assert cache.delete_pattern("page:*") == 20 and cache.get_many(PAGES) == {}
    with cache.lock("lock"):
        assert not cache.lock("lock").acquire(blocking=False)
    assert not cache.lock("lock").locked()


if __name__ == "__main__":
    settings.configure(CACHES={"default": {"BACKEND": BACKENDS[sys.argv[1]], "LOCATION": workload.URL}})
    check_cache()
    if sys.argv[1] == "django-redis":
        check_extensions()
    cache.clear()
    assert cache.get("visits") is None
