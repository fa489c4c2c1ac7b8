from rafthttp.cache.handles import AsyncCache as AsyncCache
from rafthttp.cache.handles import Cache as Cache
