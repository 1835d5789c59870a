//! Commands for places. They are members of a sorted set, with a geohash as their score.

use slipring_formats::geo::{Point, coordinate};
use slipring_model::Error;
use slipring_service::redis_flags::*;

use super::sorted_sets::{Adding, add, open};
use crate::call::Call;
use crate::command::{Command, command};
use crate::fault::{Done, SYNTAX, ensure};
use crate::reply::Reply;
use crate::sorted_set::SortedSet;

pub(super) const COMMANDS: &[Command] = &[
    command(
        "geoadd",
        "key [NX | XX] [CH] (longitude latitude member)...",
        UPDATES | DENYOOM,
        add_places,
        ("3.2.0", "Adds places, or moves them."),
    ),
    command(
        "geodist",
        "key member1 member2 [M | KM | FT | MI]",
        READS,
        distance,
        ("3.2.0", "Returns the distance between two places."),
    ),
    command("geohash", "key [member...]", READS, hashes, ("3.2.0", "Returns the geohashes of places.")),
    command("geopos", "key [member...]", READS, positions, ("3.2.0", "Returns the coordinates of places.")),
];

/// The longitude at an index, and the latitude after it.
pub(super) fn read_point(call: &Call<'_>, at: usize) -> Done<Point> {
    let (longitude, latitude) = (call.double(at)?, call.double(at + 1)?);
    Point::new(longitude, latitude)
        .ok_or_else(|| format!("ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}").into())
}

/// The metres of a unit.
pub(super) fn read_unit(call: &Call<'_>, at: usize) -> Done<f64> {
    let unit = [("m", 1.0), ("km", 1000.0), ("ft", 0.3048), ("mi", 1609.34)]
        .into_iter()
        .find(|(name, _)| call.is(at, name));
    Ok(unit.ok_or("ERR unsupported unit provided. please use M, KM, FT, MI")?.1)
}

pub(super) fn place(set: &SortedSet<'_>, member: &[u8]) -> Result<Option<Point>, Error> {
    Ok(set.score(member)?.map(|score| Point::of_score(score as u64)))
}

pub(super) fn write_point(out: &mut Reply<'_>, point: Point) -> Result<(), Error> {
    out.array(2);
    out.decimal(&coordinate(point.longitude)).and_then(|()| out.decimal(&coordinate(point.latitude)))
}

pub(super) fn write_distance(out: &mut Reply<'_>, distance: f64) -> Result<(), Error> {
    out.bulk(format!("{distance:.4}").as_bytes())
}

fn add_places(call: &mut Call<'_>) -> Done {
    let (mut options, mut at) = (Adding::default(), 2);
    loop {
        *match call.option(at).as_str() {
            "nx" => &mut options.only_new,
            "xx" => &mut options.only_existing,
            "ch" => &mut options.counts_changed,
            _ => break,
        } = true;
        at += 1;
    }
    ensure(
        at < call.len()
            && (call.len() - at).is_multiple_of(3)
            && !(options.only_new && options.only_existing),
        SYNTAX,
    )?;
    let members =
        (at..call.len()).step_by(3).map(|at| Ok((call.word(at + 2), read_point(call, at)?.score() as f64)));
    let members = members.collect::<Done<Vec<_>>>()?;
    add(call, options, &members)
}

fn distance(call: &mut Call<'_>) -> Done {
    ensure(call.len() <= 5, SYNTAX)?;
    let (unit, set) = (if call.len() == 5 { read_unit(call, 4)? } else { 1.0 }, open(call)?);
    match place(&set, call.word(2))?.zip(place(&set, call.word(3))?) {
        Some((one, other)) => write_distance(&mut call.out, one.distance(other) / unit)?,
        None => call.out.null(),
    }
    Ok(())
}

fn hashes(call: &mut Call<'_>) -> Done {
    let set = open(call)?;
    call.out.array(call.len() - 2);
    for member in call.rest(2) {
        call.out.optional(place(&set, member)?.map(Point::geohash).as_ref().map(|hash| &hash[..]))?;
    }
    Ok(())
}

fn positions(call: &mut Call<'_>) -> Done {
    let set = open(call)?;
    call.out.array(call.len() - 2);
    for member in call.rest(2) {
        match place(&set, member)? {
            Some(point) => write_point(&mut call.out, point)?,
            None => call.out.null_array(),
        }
    }
    Ok(())
}
