"""A member of the shop, with jobs."""

from serving import describe, serve
from shop import Note, Shop, make_order, make_parcel, make_settings

from rafthttp import Config, Node

# Without trailing entries, a member that misses a snapshot gets it from the leader.
node = Node(Shop, config=Config(trailing_logs=0))


@node.job(once=True, ttl=30)
async def import_old_data(lock):
    await node.call(Shop.record_import, lock.name)


@node.job(every=1, ttl=1)
async def tick(lock, due):
    await node.call_once(f"tick/{due}", Shop.tick, due)


async def write(number):
    order, parcel, more = make_order(number), make_parcel(number), make_settings(number)
    key = f"order/{number}"
    receipt = await node.call_once(key, Shop.place, number, order, parcel=parcel, more=more)
    note = await node.call(Shop.remark, number, Note(text=key))
    kept = {"orders": order, "parcels": parcel, "settings": more}
    return {
        name: describe(one) for name, one in (kept | {"receipts": receipt, "notes": note}).items()
    }


serve(node, write, without=("imports", "ticks"))
